package keyring

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

const (
	// sealsEvery is how often the key-encryption key is tried at most.
	sealsEvery = 10 * time.Second
	// sealsWalk is how many domains are searched for a half to try it on.
	sealsWalk = 256
)

// sealer encrypts with this node's key-encryption key. It also checks whether this node can open
// private keys: its file of key-encryption keys may belong to another cluster, or lack the newest
// version. Each check tries the key of another domain, so in time it also finds a damaged one.
type sealer struct {
	c Config

	mu      sync.Mutex // guards what follows
	tried   time.Time
	held    []uint16 // the versions at that time
	next    state.ID
	problem string
}

// ErrWrongKEK means that a node lacks the cluster's key-encryption key.
var ErrWrongKEK = errors.New("the key-encryption key is wrong or missing")

// AuthorityBinding binds the sealed key of the cluster's CA to its place.
func CABinding() keys.SealBinding { return keys.SealBinding{Selector: "cluster-authority"} }

// CheckKEK returns the version of the key-encryption key that seals the root secret of m. It returns
// an error that wraps [ErrWrongKEK] if k does not open that secret. While m has no root secret, the
// CA's key takes its place. If m has neither, the version is 0.
//
// Other sealed data prove nothing: after a restore without keys, no node can open the domains' keys.
func CheckKEK(m state.State, k keys.KEKStore) (version uint16, err error) {
	root, ok := m.Nodes().Secret(nodes.RootSecretName)
	if !ok {
		return CheckKEKOpensCA(m.Nodes().CA(), k)
	}
	return checkOpens(k, "the root secret", SecretBinding(root.Name), root.Sealed)
}

// CheckAuthorityKEK is like [CheckKEK] for the key of a. It returns 0 if a has no key.
func CheckKEKOpensCA(a nodes.CA, k keys.KEKStore) (version uint16, err error) {
	if len(a.SealedKey) == 0 {
		return 0, nil
	}
	return checkOpens(k, "the CA's key", CABinding(), a.SealedKey)
}

func checkOpens(k keys.KEKStore, name string, b keys.SealBinding, sealed []byte) (version uint16, err error) {
	version = keys.SealedVersion(sealed)
	plain, err := k.Open(b, sealed)
	clear(plain)
	if err != nil {
		return 0, fmt.Errorf("%w: %s cannot be opened with version %d: put the cluster's key in keys.kek_file, or make keys.kek_command print it", ErrWrongKEK, name, version)
	}
	return version, nil
}

// OpensVersion reports whether k opens anything in m that is sealed under version. It may visit
// every domain.
func CanOpenVersion(m state.State, k keys.KEKStore, version uint16) bool {
	opens := func(b keys.SealBinding, sealed []byte) bool {
		if len(sealed) == 0 || keys.SealedVersion(sealed) != version {
			return false
		}
		plain, err := k.Open(b, sealed)
		clear(plain)
		return err == nil
	}
	for _, s := range m.Nodes().Secrets() {
		if opens(SecretBinding(s.Name), s.Sealed) {
			return true
		}
	}
	if opens(CABinding(), m.Nodes().CA().SealedKey) {
		return true
	}
	for d := range m.Domains(state.ID{}) {
		for _, key := range d.Ring().Keys {
			if opens(keys.SealBinding{Owner: d.ID.String(), Selector: key.Selector, KeyID: key.ID}, key.Sealed) {
				return true
			}
		}
	}
	return false
}

func (s *sealer) seal(b keys.SealBinding, plain []byte) ([]byte, error) {
	version, err := s.version()
	if err != nil {
		return nil, err
	}
	return s.c.KEKs.SealWithVersion(s.c.Random, version, b, plain)
}

// version returns the version to seal under. It is that of the root secret, the only one that the
// node can check. A rotation reseals the root secret first.
func (s *sealer) version() (uint16, error) {
	m := s.c.State()
	if v, err := CheckKEK(m, s.c.KEKs); v != 0 || err != nil {
		return v, err
	}
	return s.firstVersion(m), nil
}

// firstVersion returns the version to seal under while m has no root secret and no CA: the chosen
// one, or else the one that is used most. Other nodes may lack a version that was only added to this
// node's file.
func (s *sealer) firstVersion(m state.State) uint16 {
	if v := m.KEKVersion(); v != 0 {
		return v
	}
	used, most := uint16(0), 0
	for v, count := range m.SealedCountByKEK() {
		if count > most || count == most && v > used {
			used, most = v, count
		}
	}
	held := s.c.KEKs.Versions()
	if len(held) > 0 && !slices.Contains(held, used) {
		return held[len(held)-1]
	}
	return used
}

// problemNow is what is wrong, of the last sealsEvery; empty: nothing.
func (s *sealer) problemNow() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.Now()
	held := s.c.KEKs.Versions()
	if s.tried.IsZero() || now.Sub(s.tried).Abs() >= sealsEvery || !slices.Equal(held, s.held) {
		s.tried = now
		s.held = held
		s.problem = s.try()
	}
	return s.problem
}

func (s *sealer) try() string {
	if why := MissingKEKProblem(s.c.State(), s.c.KEKs.Versions(), "this node"); why != "" {
		return why + "; signers that ask this node get no key"
	}
	if _, err := s.version(); err != nil {
		return err.Error() + "; this node creates no keys, and signers that ask it get none"
	}
	next, found, why := openOne(s.c.State(), s.c.KEKs, s.next, sealsWalk)
	s.next = next
	switch {
	case why != "":
		return why + ": is this node's key-encryption key that of this cluster? Signers that ask this node get no key"
	case !found && next != (state.ID{}):
		return s.problem // nothing to try it on was found this time
	}
	return ""
}

// Unheld says which version of the key-encryption key a machine needs that a node does not hold; empty: none.
func MissingKEKProblem(m state.State, held []uint16, node string) string {
	under := m.SealedCountByKEK()
	for _, v := range slices.Sorted(maps.Keys(under)) {
		if under[v] > 0 && !slices.Contains(held, v) {
			return fmt.Sprintf("%d private keys are sealed under version %d of the key-encryption key, and %s holds %d: add that version to its keys.kek_file, or to the output of its keys.kek_command", under[v], v, node, held)
		}
	}
	return ""
}

// openOne opens one private key of a machine, of the first domain from an ID on
// that has any, and says where to go on: after it, or with it where it does not open.
func openOne(m state.State, k keys.KEKStore, from state.ID, walk int) (next state.ID, found bool, why string) {
	walked := 0
	for d := range m.Domains(from) {
		if walked++; walked > walk {
			return d.ID, false, ""
		}
		for _, key := range d.Ring().Keys {
			if len(key.Sealed) == 0 {
				continue
			}
			compact, err := k.Open(keys.SealBinding{Owner: d.ID.String(), Selector: key.Selector, KeyID: key.ID}, key.Sealed)
			clear(compact)
			if err != nil {
				return d.ID, true, fmt.Sprintf("the key of selector %q of %s cannot be opened: %v", key.Selector, d.Name, err)
			}
			return d.ID.Next(), true, ""
		}
	}
	return state.ID{}, false, ""
}

// Opens says why this node could give the keys of a machine to no mail server; empty: it can.
func (mk *Keyring) DecryptionProblem(m state.State) string {
	k := mk.c.KEKs
	if why := MissingKEKProblem(m, k.Versions(), "this node"); why != "" {
		return why
	}
	if _, why := TryOpenKey(m, k); why != "" {
		return why + ": the snapshot is sealed under another key-encryption key; prepare the cluster with that one, as DIR/kek before authd start --files"
	}
	if _, err := CheckKEK(m, k); err != nil {
		return err.Error()
	}
	return ""
}

// Try opens one private key of a machine, and says why that fails; empty: it does not. Found is false if there is no key.
func TryOpenKey(m state.State, k keys.KEKStore) (found bool, why string) {
	_, found, why = openOne(m, k, state.ID{}, m.DomainCount())
	return found, why
}

// KEKVersion returns the version of the key-encryption key to seal under, or an error that wraps
// [ErrWrongKEK] if this node must not seal.
func (mk *Keyring) KEKVersion() (uint16, error) { return mk.sealer.version() }

// SealingProblem says why this node can open no private keys; empty: it can.
func (mk *Keyring) SealingProblem() string { return mk.sealer.problemNow() }

// GeneratorProblem says what is wrong with the key generator; empty if nothing is, or if it
// cannot tell.
func (mk *Keyring) GeneratorProblem() string {
	s, ok := mk.c.Source.(keys.FaultReporter)
	if !ok {
		return ""
	}
	if err := s.Fault(); err != nil {
		return fmt.Sprintf("no keys are made: %v; %d are left, and without any, adding domains and rotations wait", err, mk.c.Source.NumReady())
	}
	return ""
}

// FileProblem says that the file of key-encryption keys cannot be read any more.
func (mk *Keyring) KEKFileProblem() string {
	if k, ok := mk.c.KEKs.(keys.FaultReporter); ok {
		if err := k.Fault(); err != nil && len(mk.c.KEKs.Versions()) == 0 {
			return fmt.Sprintf("keys.kek_file cannot be read: %v; this node answers DNS, and gives no key to mail servers: copy the file of another node", err)
		} else if err != nil {
			return fmt.Sprintf("keys.kek_file can no longer be read: %v; this node continues with the old keys, and after a restart it gives no key to mail servers: copy the file of another node", err)
		}
	}
	return ""
}

// KEKCommandProblem describes why the program that prints the key-encryption keys has failed. It
// returns "" if the program works, or if the keys come from a file.
func (mk *Keyring) KEKCommandProblem() string {
	k, ok := mk.c.KEKs.(interface{ CommandError() error })
	if !ok {
		return ""
	}
	switch err := k.CommandError(); {
	case err == nil:
		return ""
	case len(mk.c.KEKs.Versions()) == 0:
		return fmt.Sprintf("keys.kek_command: %v; this node answers DNS, but gives no key to mail servers until the command succeeds", err)
	default:
		return fmt.Sprintf("keys.kek_command: %v; this node keeps the keys that it has, but would lack them after a restart", err)
	}
}
