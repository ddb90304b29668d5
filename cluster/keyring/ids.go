package keyring

import (
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// A domain's ID proves its owner. It consists of 6 random bytes, 5 bytes of a MAC over those and
// the domain's name, and 5 bytes of a MAC that also covers the tenant. The customer's DNS records
// contain the ID, so they identify their tenant even after all data is lost, and an attacker gains
// nothing by copying them. The MAC key is derived from the KEK, so an outsider cannot link an ID to
// a tenant.
//
// Five bytes suffice because an attacker cannot test guesses: only disaster recovery verifies IDs.
const (
	idRandomSize = 6
	idMACSize    = 5
)

// A DomainIDProof is the result of verifying a domain ID against a name and a tenant.
type DomainIDProof uint8

const (
	// ProofNone means that the ID belongs to another name, or that this node lacks the KEK that
	// generated it.
	ProofNone DomainIDProof = iota
	// ProofName means that the ID was generated for the name, but for another tenant.
	ProofName
	// ProofTenant means that the ID was generated for both the name and the tenant.
	ProofTenant
)

// String returns the proof's name in the API.
func (p DomainIDProof) String() string {
	return [...]string{"none", "domain_only", "tenant_and_domain"}[p]
}

// NewDomainID generates an ID for a new domain that authenticates its name and tenant. See
// [Keyring.VerifyDomainID].
func (kr *Keyring) NewDomainID(n zone.Name, tenant string) (state.ID, error) {
	var id state.ID
	if _, err := io.ReadFull(kr.config.Random, id[:idRandomSize]); err != nil {
		return id, fmt.Errorf("generating ID: %w", err)
	}
	version, err := kr.SealingKEKVersion()
	if err != nil {
		return id, err
	}
	id, err = kr.addIDMACs(version, id, n, tenant)
	if err != nil {
		return id, fmt.Errorf("generating domain ID: %w", err)
	}
	return id, kr.checkIDUnused(id)
}

// addIDMACs returns id with the MACs for n and tenant written after its random bytes.
func (kr *Keyring) addIDMACs(version uint16, id state.ID, n zone.Name, tenant string) (state.ID, error) {
	text := append([]byte("authd domain ID\x00"), id[:idRandomSize]...)
	n = platform.FromDomainOfDelegation(n) // the ID must stay valid if the customer changes the mode
	text = append(binary.BigEndian.AppendUint16(text, uint16(len(n))), n...)
	nameMAC, err := kr.config.KEKs.MAC(version, text)
	if err != nil {
		return id, err
	}
	tenantMAC, err := kr.config.KEKs.MAC(version, append(text, tenant...))
	copy(id[idRandomSize:], nameMAC[:idMACSize])
	copy(id[idRandomSize+idMACSize:], tenantMAC[:idMACSize])
	return id, err
}

// VerifyDomainID checks whether id was generated for the given name and tenant. It tries every KEK
// version that this node has.
func (kr *Keyring) VerifyDomainID(id state.ID, n zone.Name, tenant string) (best DomainIDProof) {
	for _, version := range kr.config.KEKs.Versions() {
		want, err := kr.addIDMACs(version, id, n, tenant)
		switch {
		case err != nil || subtle.ConstantTimeCompare(want[:idRandomSize+idMACSize], id[:idRandomSize+idMACSize]) == 0:
		case want == id:
			return ProofTenant
		default:
			best = ProofName
		}
	}
	return best
}

// checkIDUnused returns an error if id belongs to an existing or deleted domain.
func (kr *Keyring) checkIDUnused(id state.ID) error {
	st := kr.config.State()
	if _, used := st.Domain(id); used || st.IsTombstoned(id) {
		return errors.New("generating ID: the ID is already in use, so this host's random number generator is broken")
	}
	return nil
}
