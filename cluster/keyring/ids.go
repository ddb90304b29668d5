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

// A domain's ID proves whose it is: 6 random bytes, 5 bytes of a MAC over them and the domain's name, and 5 bytes of a MAC
// that has the tenant too. The customer's DNS has the ID. So after a loss of all data, the ID says to whom the DNS
// records belong, and a stranger gains nothing by copying them. The key for the MACs follows from the key-encryption
// key, so nobody else can tell from an ID whose it is.
//
// Nobody can try IDs: only a recovery compares them. So 5 bytes are enough.
const (
	idRandomSize = 6
	idMACSize    = 5
)

// Proof is what an ID says about a name and a tenant.
type IDProof uint8

const (
	// provesNothing: the ID is another name's, or the key-encryption key from that time is not here.
	proofNone IDProof = iota
	// provesName: the ID was made for the name, and for another tenant. The domain may have moved.
	proofName
	// provesTenant: the ID was made for the name and the tenant.
	proofTenant
)

// String is the word that the API has.
func (p IDProof) String() string { return [...]string{"none", "name", "tenant"}[p] }

// NewDomainID draws the ID of a new domain.
func (kr *Keyring) NewDomainID(n zone.Name, tenant string) (state.ID, error) {
	var id state.ID
	if _, err := io.ReadFull(kr.config.Random, id[:idRandomSize]); err != nil {
		return id, fmt.Errorf("drawing ID: %w", err)
	}
	version, err := kr.sealer.sealVersion()
	if err != nil {
		return id, err
	}
	id, err = kr.addIDMACs(version, id, n, tenant)
	if err != nil {
		return id, fmt.Errorf("making a domain's ID: %w", err)
	}
	return id, kr.checkIDUnused(id)
}

// proving gives an ID the proof behind its random bytes.
func (kr *Keyring) addIDMACs(version uint16, id state.ID, n zone.Name, tenant string) (state.ID, error) {
	text := append([]byte("authd domain ID\x00"), id[:idRandomSize]...)
	n = platform.FromDomainOf(n) // the customer may choose the other mode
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

// Proves says whether an ID was made for a name and a tenant. It tries all key-encryption keys that this node has.
func (kr *Keyring) VerifyDomainID(id state.ID, n zone.Name, tenant string) (best IDProof) {
	for _, version := range kr.config.KEKs.Versions() {
		want, err := kr.addIDMACs(version, id, n, tenant)
		switch {
		case err != nil || subtle.ConstantTimeCompare(want[:idRandomSize+idMACSize], id[:idRandomSize+idMACSize]) == 0:
		case want == id:
			return proofTenant
		default:
			best = proofName
		}
	}
	return best
}

// unused refuses an ID that was drawn before.
func (kr *Keyring) checkIDUnused(id state.ID) error {
	st := kr.config.State()
	if _, used := st.Domain(id); used || st.IsTombstoned(id) {
		return errors.New("making an ID: the new one is in use already, so this machine's random numbers are broken")
	}
	return nil
}
