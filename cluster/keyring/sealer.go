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
	kekCheckInterval = 10 * time.Second
	// sealsWalk is how many domains are searched for a half to try it on.
	maxDomainsPerKEKCheck = 256
)

// sealer encrypts with this node's key-encryption key. It also checks whether this node can open
// private keys: its file of key-encryption keys may belong to another cluster, or lack the newest
// version. Each check tries the key of another domain, so in time it also finds a damaged one.
type sealer struct {
	config Config

	mu          sync.Mutex // guards what follows
	lastCheckAt time.Time
	versions    []uint16 // the versions at that time
	scanCursor  state.ID
	problem     string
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
func CheckKEK(st state.State, k keys.KEKStore) (version uint16, err error) {
	root, ok := st.Nodes().Secret(nodes.RootSecretName)
	if !ok {
		return CheckKEKOpensCA(st.Nodes().CA(), k)
	}
	return checkCanOpen(k, "the root secret", SecretBinding(root.Name), root.Sealed)
}

// CheckAuthorityKEK is like [CheckKEK] for the key of a. It returns 0 if a has no key.
func CheckKEKOpensCA(a nodes.CA, k keys.KEKStore) (version uint16, err error) {
	if len(a.SealedKey) == 0 {
		return 0, nil
	}
	return checkCanOpen(k, "the CA's key", CABinding(), a.SealedKey)
}

func checkCanOpen(k keys.KEKStore, name string, b keys.SealBinding, sealed []byte) (version uint16, err error) {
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
func CanOpenVersion(st state.State, k keys.KEKStore, version uint16) bool {
	canOpen := func(b keys.SealBinding, sealed []byte) bool {
		if len(sealed) == 0 || keys.SealedVersion(sealed) != version {
			return false
		}
		plain, err := k.Open(b, sealed)
		clear(plain)
		return err == nil
	}
	for _, s := range st.Nodes().Secrets() {
		if canOpen(SecretBinding(s.Name), s.Sealed) {
			return true
		}
	}
	if canOpen(CABinding(), st.Nodes().CA().SealedKey) {
		return true
	}
	for d := range st.Domains(state.ID{}) {
		for _, key := range d.Ring().Keys {
			if canOpen(keys.SealBinding{Owner: d.ID.String(), Selector: key.Selector, KeyID: key.ID}, key.Sealed) {
				return true
			}
		}
	}
	return false
}

func (s *sealer) seal(b keys.SealBinding, plain []byte) ([]byte, error) {
	version, err := s.sealVersion()
	if err != nil {
		return nil, err
	}
	return s.config.KEKs.SealWithVersion(s.config.Random, version, b, plain)
}

// version returns the version to seal under. It is that of the root secret, the only one that the
// node can check. A rotation reseals the root secret first.
func (s *sealer) sealVersion() (uint16, error) {
	st := s.config.State()
	if v, err := CheckKEK(st, s.config.KEKs); v != 0 || err != nil {
		return v, err
	}
	return s.bootstrapVersion(st), nil
}

// firstVersion returns the version to seal under while m has no root secret and no CA: the chosen
// one, or else the one that is used most. Other nodes may lack a version that was only added to this
// node's file.
func (s *sealer) bootstrapVersion(st state.State) uint16 {
	if v := st.KEKVersion(); v != 0 {
		return v
	}
	mostUsed, maxCount := uint16(0), 0
	for v, count := range st.SealedCountByKEK() {
		if count > maxCount || count == maxCount && v > mostUsed {
			mostUsed, maxCount = v, count
		}
	}
	versions := s.config.KEKs.Versions()
	if len(versions) > 0 && !slices.Contains(versions, mostUsed) {
		return versions[len(versions)-1]
	}
	return mostUsed
}

// problemNow is what is wrong, of the last sealsEvery; empty: nothing.
func (s *sealer) cachedProblem() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.config.Now()
	versions := s.config.KEKs.Versions()
	if s.lastCheckAt.IsZero() || now.Sub(s.lastCheckAt).Abs() >= kekCheckInterval || !slices.Equal(versions, s.versions) {
		s.lastCheckAt = now
		s.versions = versions
		s.problem = s.findProblem()
	}
	return s.problem
}

func (s *sealer) findProblem() string {
	if problem := MissingKEKProblem(s.config.State(), s.config.KEKs.Versions(), "this node"); problem != "" {
		return problem + "; signers that ask this node get no key"
	}
	if _, err := s.sealVersion(); err != nil {
		return err.Error() + "; this node creates no keys, and signers that ask it get none"
	}
	next, found, problem := openNextKey(s.config.State(), s.config.KEKs, s.scanCursor, maxDomainsPerKEKCheck)
	s.scanCursor = next
	switch {
	case problem != "":
		return problem + ": is this node's key-encryption key that of this cluster? Signers that ask this node get no key"
	case !found && next != (state.ID{}):
		return s.problem // nothing to try it on was found this time
	}
	return ""
}

// Unheld says which version of the key-encryption key a machine needs that a node does not hold; empty: none.
func MissingKEKProblem(st state.State, versions []uint16, node string) string {
	counts := st.SealedCountByKEK()
	for _, v := range slices.Sorted(maps.Keys(counts)) {
		if counts[v] > 0 && !slices.Contains(versions, v) {
			return fmt.Sprintf("%d private keys are sealed under version %d of the key-encryption key, and %s holds %d: add that version to its keys.kek_file, or to the output of its keys.kek_command", counts[v], v, node, versions)
		}
	}
	return ""
}

// openOne opens one private key of a machine, of the first domain from an ID on
// that has any, and says where to go on: after it, or with it where it does not open.
func openNextKey(st state.State, k keys.KEKStore, from state.ID, maxDomains int) (next state.ID, found bool, problem string) {
	scanned := 0
	for d := range st.Domains(from) {
		if scanned++; scanned > maxDomains {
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
func (kr *Keyring) DecryptionProblem(st state.State) string {
	k := kr.config.KEKs
	if problem := MissingKEKProblem(st, k.Versions(), "this node"); problem != "" {
		return problem
	}
	if _, problem := TryOpenKey(st, k); problem != "" {
		return problem + ": the snapshot is sealed under another key-encryption key; prepare the cluster with that one, as DIR/kek before authd start --files"
	}
	if _, err := CheckKEK(st, k); err != nil {
		return err.Error()
	}
	return ""
}

// Try opens one private key of a machine, and says why that fails; empty: it does not. Found is false if there is no key.
func TryOpenKey(st state.State, k keys.KEKStore) (found bool, problem string) {
	_, found, problem = openNextKey(st, k, state.ID{}, st.DomainCount())
	return found, problem
}

// KEKVersion returns the version of the key-encryption key to seal under, or an error that wraps
// [ErrWrongKEK] if this node must not seal.
func (kr *Keyring) KEKVersion() (uint16, error) { return kr.sealer.sealVersion() }

// SealingProblem says why this node can open no private keys; empty: it can.
func (kr *Keyring) SealingProblem() string { return kr.sealer.cachedProblem() }

// GeneratorProblem says what is wrong with the key generator; empty if nothing is, or if it
// cannot tell.
func (kr *Keyring) GeneratorProblem() string {
	s, ok := kr.config.Source.(keys.FaultReporter)
	if !ok {
		return ""
	}
	if err := s.Fault(); err != nil {
		return fmt.Sprintf("no keys are made: %v; %d are left, and without any, adding domains and rotations wait", err, kr.config.Source.NumReady())
	}
	return ""
}

// FileProblem says that the file of key-encryption keys cannot be read any more.
func (kr *Keyring) KEKFileProblem() string {
	if k, ok := kr.config.KEKs.(keys.FaultReporter); ok {
		if err := k.Fault(); err != nil && len(kr.config.KEKs.Versions()) == 0 {
			return fmt.Sprintf("keys.kek_file cannot be read: %v; this node answers DNS, and gives no key to mail servers: copy the file of another node", err)
		} else if err != nil {
			return fmt.Sprintf("keys.kek_file can no longer be read: %v; this node continues with the old keys, and after a restart it gives no key to mail servers: copy the file of another node", err)
		}
	}
	return ""
}

// KEKCommandProblem describes why the program that prints the key-encryption keys has failed. It
// returns "" if the program works, or if the keys come from a file.
func (kr *Keyring) KEKCommandProblem() string {
	k, ok := kr.config.KEKs.(interface{ CommandError() error })
	if !ok {
		return ""
	}
	switch err := k.CommandError(); {
	case err == nil:
		return ""
	case len(kr.config.KEKs.Versions()) == 0:
		return fmt.Sprintf("keys.kek_command: %v; this node answers DNS, but gives no key to mail servers until the command succeeds", err)
	default:
		return fmt.Sprintf("keys.kek_command: %v; this node keeps the keys that it has, but would lack them after a restart", err)
	}
}
