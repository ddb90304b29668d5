package keyring

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

const (
	// kekCheckInterval is how long the result of a KEK check is cached.
	kekCheckInterval = 10 * time.Second
	// maxDomainsPerKEKCheck limits the domains that one check scans for a sealed key to open.
	maxDomainsPerKEKCheck = 256
)

// ErrWrongKEK indicates that a node lacks the cluster's key-encryption key.
var ErrWrongKEK = errors.New("the KEK is wrong or missing")

// CASealBinding returns the associated data with which the private key of the cluster's CA is
// encrypted. Decryption needs the same value, so no other ciphertext can pass for that key.
func CASealBinding() keys.SealBinding { return keys.SealBinding{Label: "cluster-authority"} }

// CheckKEK returns the version of the key-encryption key that encrypts the root secret in st, the
// cluster-wide secret from which other keys are derived. It returns an error that wraps
// [ErrWrongKEK] if k does not decrypt that secret. While st has no root secret, the CA's key takes
// its place. If st has neither, the version is 0.
func CheckKEK(st state.State, k keys.KEKStore) (version uint16, err error) {
	root, ok := st.Nodes().Secret(nodes.RootSecretName)
	if !ok {
		return CheckKEKOpensCA(st.Nodes().CA(), k)
	}
	return checkCanOpen(k, "the root secret", SecretSealBinding(root.Name), root.Sealed)
}

// CheckKEKOpensCA is like [CheckKEK], but checks the private key of the CA a. It returns 0 if a has
// no key.
func CheckKEKOpensCA(a nodes.CA, k keys.KEKStore) (version uint16, err error) {
	if len(a.SealedKey) == 0 {
		return 0, nil
	}
	return checkCanOpen(k, "the CA's key", CASealBinding(), a.SealedKey)
}

func checkCanOpen(k keys.KEKStore, name string, b keys.SealBinding, sealed []byte) (version uint16, err error) {
	version = keys.SealingKEKVersion(sealed)
	plain, err := k.Open(b, sealed)
	clear(plain)
	if err != nil {
		return 0, fmt.Errorf("%w: cannot decrypt %s with KEK version %d; put the cluster's KEK in keys.kek_file, "+
			"or have keys.kek_command print it", ErrWrongKEK, name, version)
	}
	return version, nil
}

// CanOpenKEKVersion reports whether k can decrypt any private key or secret in st that is encrypted
// with the given version of the key-encryption key. It may scan every domain.
func CanOpenKEKVersion(st state.State, k keys.KEKStore, version uint16) bool {
	canOpen := func(b keys.SealBinding, sealed []byte) bool {
		if len(sealed) == 0 || keys.SealingKEKVersion(sealed) != version {
			return false
		}
		plain, err := k.Open(b, sealed)
		clear(plain)
		return err == nil
	}
	for _, s := range st.Nodes().Secrets() {
		if canOpen(SecretSealBinding(s.Name), s.Sealed) {
			return true
		}
	}
	if canOpen(CASealBinding(), st.Nodes().CA().SealedKey) {
		return true
	}
	for d := range st.Domains(state.ID{}) {
		for s := range d.Slots() {
			if canOpen(s.Key.Binding(d.ID.String()), s.Key.SealedPrivateKey) {
				return true
			}
		}
	}
	return false
}

func (kr *Keyring) seal(b keys.SealBinding, plain []byte) ([]byte, error) {
	version, err := kr.SealingKEKVersion()
	if err != nil {
		return nil, err
	}
	return kr.config.KEKs.SealWithVersion(kr.config.Random, version, b, plain)
}

// SealingKEKVersion returns the version of the key-encryption key (KEK) with which this node must
// encrypt new keys and secrets. That is the version that encrypts the cluster's root secret: by
// decrypting that secret, the node can check that its copy of the version is right. If that fails,
// the error wraps [ErrWrongKEK]. A KEK rotation encrypts the root secret anew before anything else,
// so new keys get the new version from then on.
func (kr *Keyring) SealingKEKVersion() (uint16, error) {
	st := kr.config.State()
	if v, err := CheckKEK(st, kr.config.KEKs); v != 0 || err != nil {
		return v, err
	}
	return kr.bootstrapKEKVersion(st), nil
}

// bootstrapKEKVersion returns the version of the key-encryption key to encrypt with while st has
// neither a root secret nor a CA whose version could be used. It chooses the version that the
// operator selected, or else the one that encrypts the most keys. It takes this node's newest
// version only as a last resort, because the other nodes may not have that yet.
func (kr *Keyring) bootstrapKEKVersion(st state.State) uint16 {
	if v := st.KEKVersion(); v != 0 {
		return v
	}
	mostUsed, maxCount := uint16(0), 0
	for v, count := range st.SealedCountByKEK() {
		winsTie := count == maxCount && v > mostUsed
		if count > maxCount || winsTie {
			mostUsed, maxCount = v, count
		}
	}
	versions := kr.config.KEKs.Versions()
	if len(versions) > 0 && !slices.Contains(versions, mostUsed) {
		return versions[len(versions)-1]
	}
	return mostUsed
}

// CheckSealing returns an error if this node cannot encrypt or decrypt private keys, because its
// file of key-encryption keys (KEKs) may belong to another cluster or lack the newest version. It
// repeats the check after kekCheckInterval, or when the KEK versions change. Each check opens a key
// of a different domain, so a damaged key is eventually found too.
func (kr *Keyring) CheckSealing() error {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	now := kr.config.Now()
	versions := kr.config.KEKs.Versions()
	if kr.lastCheckAt.IsZero() || now.Sub(kr.lastCheckAt).Abs() >= kekCheckInterval ||
		!slices.Equal(versions, kr.checkedKEKVersions) {
		kr.lastCheckAt = now
		kr.checkedKEKVersions = versions
		kr.lastErr = kr.checkSealingNow()
	}
	return kr.lastErr
}

func (kr *Keyring) checkSealingNow() error {
	if err := checkKEKVersions(kr.config.State(), kr.config.KEKs.Versions()); err != nil {
		return fmt.Errorf("%w; this node cannot deliver keys to mail servers", err)
	}
	if _, err := kr.SealingKEKVersion(); err != nil {
		return fmt.Errorf("%w; this node cannot generate keys or deliver them to mail servers", err)
	}
	next, found, err := tryOpenNextKey(kr.config.State(), kr.config.KEKs, kr.nextDomainToCheck, maxDomainsPerKEKCheck)
	kr.nextDomainToCheck = next
	switch {
	case err != nil:
		return fmt.Errorf(
			"%w; check that this node has this cluster's KEK. Until then, it cannot deliver keys to mail servers", err)
	case !found && next != (state.ID{}):
		return kr.lastErr // this scan found no key to open, so keep the last result
	}
	return nil
}

// checkKEKVersions returns an error if keys in st are encrypted with a version of the
// key-encryption key that is not among versions, those that this node has.
func checkKEKVersions(st state.State, versions []uint16) error {
	counts := st.SealedCountByKEK()
	for _, v := range slices.Sorted(maps.Keys(counts)) {
		if counts[v] > 0 && !slices.Contains(versions, v) {
			return fmt.Errorf("KEK version %d is required (private keys encrypted with it: %d), "+
				"but this node has only versions %d; "+
				"add it to its keys.kek_file or to the output of its keys.kek_command",
				v, counts[v], versions)
		}
	}
	return nil
}

// tryOpenNextKey tries to decrypt the first private key in the domains from ID from on, scanning at
// most maxDomains. It returns the ID at which the next scan should start, whether it found a key,
// and any error from decrypting it. After a failure, the next scan starts at the same domain.
func tryOpenNextKey(
	st state.State, k keys.KEKStore, from state.ID, maxDomains int,
) (next state.ID, found bool, err error) {
	scanned := 0
	for d := range st.Domains(from) {
		scanned++
		if scanned > maxDomains {
			return d.ID, false, nil
		}
		for s := range d.Slots() {
			if len(s.Key.SealedPrivateKey) == 0 {
				continue
			}
			compact, err := k.Open(s.Key.Binding(d.ID.String()), s.Key.SealedPrivateKey)
			clear(compact)
			if err != nil {
				return d.ID, true, fmt.Errorf("cannot decrypt key %q of %s: %w", s.Selector, d.Name, err)
			}
			return d.ID.Next(), true, nil
		}
	}
	return state.ID{}, false, nil
}

// TryOpenKey tries to decrypt one private key in st. It reports whether st has such a key, and
// returns an error if k cannot decrypt it.
func TryOpenKey(st state.State, k keys.KEKStore) (found bool, err error) {
	_, found, err = tryOpenNextKey(st, k, state.ID{}, st.DomainCount())
	return found, err
}

// CheckGenerator returns an error if the key generator has failed. It returns nil if the source
// does not report failures.
func (kr *Keyring) CheckGenerator() error {
	s, ok := kr.config.PairSource.(keys.FaultReporter)
	if !ok {
		return nil
	}
	if err := s.Fault(); err != nil {
		return fmt.Errorf("key generation is failing: %w; pregenerated keys left: %d. When none are left, "+
			"planned rotations are delayed", err, kr.config.PairSource.NumReady())
	}
	return nil
}

// CheckKEKFile returns an error if the file of key-encryption keys cannot be read. It returns nil
// if the keys do not come from a file.
func (kr *Keyring) CheckKEKFile() error {
	if k, ok := kr.config.KEKs.(keys.FaultReporter); ok {
		if err := k.Fault(); err != nil && len(kr.config.KEKs.Versions()) == 0 {
			return fmt.Errorf("keys.kek_file cannot be read: %w; this node answers DNS queries, "+
				"but cannot deliver keys to mail servers", err)
		} else if err != nil {
			return fmt.Errorf("keys.kek_file can no longer be read: %w; this node still has the KEK in memory, "+
				"but cannot deliver keys to mail servers after a restart", err)
		}
	}
	return nil
}

// CheckKEKCommand returns an error if the program that prints the key-encryption keys has failed.
// It returns nil if the keys come from a file.
func (kr *Keyring) CheckKEKCommand() error {
	k, ok := kr.config.KEKs.(interface{ CommandError() error })
	if !ok {
		return nil
	}
	switch err := k.CommandError(); {
	case err == nil:
		return nil
	case len(kr.config.KEKs.Versions()) == 0:
		return fmt.Errorf("keys.kek_command: %w; this node answers DNS queries, "+
			"but cannot deliver keys to mail servers until the command succeeds", err)
	default:
		return fmt.Errorf(
			"keys.kek_command: %w; this node still has the KEK in memory, but would lose it in a restart", err)
	}
}

// sealedKeyPrefixLen is the length of the prefix that identifies an encrypted key: its version and
// nonce.
const sealedKeyPrefixLen = 14

// Reseal decrypts old, a private key or secret, and encrypts it again with the given version of the
// key-encryption key. The result does not yet say which key or secret it replaces, so the caller
// must set those fields.
func Reseal(
	keks keys.KEKStore, random io.Reader, version uint16, b keys.SealBinding, old []byte,
) (state.ResealedKey, error) {
	plain, err := keks.Open(b, old)
	if err != nil {
		return state.ResealedKey{}, err
	}
	defer clear(plain)
	sealed, err := keks.SealWithVersion(random, version, b, plain)
	return state.ResealedKey{OldCiphertextPrefix: bytes.Clone(old[:sealedKeyPrefixLen]), Sealed: sealed}, err
}

// ResealDomainKeys encrypts the private keys of d anew with the given version of the key-encryption
// key, except those that already use it. If some fail, it returns the others with the error.
func ResealDomainKeys(
	keks keys.KEKStore, random io.Reader, version uint16, d *state.Domain,
) ([]state.ResealedKey, error) {
	var list []state.ResealedKey
	var errs []error
	for s := range d.Slots() {
		k := s.Key
		if len(k.SealedPrivateKey) == 0 || keys.SealingKEKVersion(k.SealedPrivateKey) == version {
			continue
		}
		binding := k.Binding(d.ID.String())
		resealed, err := Reseal(keks, random, version, binding, k.SealedPrivateKey)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		resealed.Domain = d.ID
		list = append(list, resealed)
	}
	return list, errors.Join(errs...)
}
