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
	idRandom = 6
	idProof  = 5
)

// Proof is what an ID says about a name and a tenant.
type IDProof uint8

const (
	// provesNothing: the ID is another name's, or the key-encryption key from that time is not here.
	provesNothing IDProof = iota
	// provesName: the ID was made for the name, and for another tenant. The domain may have moved.
	provesName
	// provesTenant: the ID was made for the name and the tenant.
	provesTenant
)

// String is the word that the API has.
func (p IDProof) String() string { return [...]string{"none", "name", "tenant"}[p] }

// NewDomainID draws the ID of a new domain.
func (mk *Keyring) NewDomainID(n zone.Name, tenant string) (state.ID, error) {
	var id state.ID
	if _, err := io.ReadFull(mk.c.Random, id[:idRandom]); err != nil {
		return id, fmt.Errorf("drawing ID: %w", err)
	}
	version, err := mk.sealer.version()
	if err != nil {
		return id, err
	}
	id, err = mk.proving(version, id, n, tenant)
	if err != nil {
		return id, fmt.Errorf("making a domain's ID: %w", err)
	}
	return id, mk.unused(id)
}

// proving gives an ID the proof behind its random bytes.
func (mk *Keyring) proving(version uint16, id state.ID, n zone.Name, tenant string) (state.ID, error) {
	text := append([]byte("authd domain ID\x00"), id[:idRandom]...)
	n = platform.FromDomainOf(n) // the customer may choose the other mode
	text = append(binary.BigEndian.AppendUint16(text, uint16(len(n))), n...)
	ofName, err := mk.c.KEKs.MAC(version, text)
	if err != nil {
		return id, err
	}
	ofTenant, err := mk.c.KEKs.MAC(version, append(text, tenant...))
	copy(id[idRandom:], ofName[:idProof])
	copy(id[idRandom+idProof:], ofTenant[:idProof])
	return id, err
}

// Proves says whether an ID was made for a name and a tenant. It tries all key-encryption keys that this node has.
func (mk *Keyring) VerifyDomainID(id state.ID, n zone.Name, tenant string) (best IDProof) {
	for _, version := range mk.c.KEKs.Versions() {
		made, err := mk.proving(version, id, n, tenant)
		switch {
		case err != nil || subtle.ConstantTimeCompare(made[:idRandom+idProof], id[:idRandom+idProof]) == 0:
		case made == id:
			return provesTenant
		default:
			best = provesName
		}
	}
	return best
}

// unused refuses an ID that was drawn before.
func (mk *Keyring) unused(id state.ID) error {
	m := mk.c.State()
	if _, used := m.Domain(id); used || m.IsTombstoned(id) {
		return errors.New("making an ID: the new one is in use already, so this machine's random numbers are broken")
	}
	return nil
}
