package connector

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// A storedDomain is the connector's persistent knowledge of one domain at a vendor. Each is stored
// in its own file.
type storedDomain struct {
	Domain string `json:"domain"`
	// RegisteredDomain is the registered domain that contains Domain, or Domain itself.
	RegisteredDomain string `json:"registered,omitempty"`
	// Managed is set if the domain exists at the vendor and the connector may change it.
	Managed bool `json:"known,omitempty"`
	// VendorRecordsPublished is set once authd has published the records that the vendor needs,
	// such as that of the vendor's own key.
	VendorRecordsPublished bool `json:"published,omitempty"`
	// CurrentKey is the key that was last sent to the vendor. It counts as in use from just before
	// the call.
	CurrentKey deliveredKey `json:"given,omitzero"`
	// PreviousKeys holds the earlier keys, oldest first, until the vendor signs with CurrentKey.
	PreviousKeys []deliveredKey `json:"old,omitempty"`
	// RolledBackPublicKey is the public key whose record the vendor did not find in time.
	RolledBackPublicKey string      `json:"refused,omitempty"`
	RolledBackAt        time.Time   `json:"refused_at,omitzero"`
	State               domainState `json:"state,omitempty"`
	// KeyRejected is set if the vendor rejected the next key, regardless of State. Reason explains
	// why.
	KeyRejected bool `json:"declined,omitempty"`
	// WaitingSince is when the domain began to wait for the vendor.
	WaitingSince time.Time `json:"since,omitzero"`
	// WasEverReady is set if the vendor has ever signed for the domain.
	WasEverReady bool `json:"was_ready,omitempty"`
	// VerificationRestartedAt is when the connector last restarted a verification that the vendor
	// had given up. It is zero if the vendor has found the record since.
	VerificationRestartedAt time.Time `json:"again,omitzero"`
	// Reason explains why the domain is not ready, or what else is missing.
	Reason string `json:"reason,omitempty"`
	// NextCheckAt is when to check the domain again.
	NextCheckAt time.Time `json:"next,omitzero"`
}

// A domainState is the status of a domain at a vendor.
type domainState string

const (
	// stateWaiting means that the vendor does not yet sign for the domain with an acceptable key.
	stateWaiting domainState = ""
	// stateReady means that the vendor signs with the current key, or with an earlier one that is
	// not compromised. Reason may mention that a newer key was rejected.
	stateReady domainState = "ready"
	// stateKeySwitchAnnounced means that the vendor still signs, but authd has been warned that
	// signing will pause while the vendor looks for the next key's record. The vendor has not
	// accepted that key yet.
	stateKeySwitchAnnounced domainState = "announced"
	// stateFailed means that a person must act. Reason says how.
	stateFailed domainState = "failed"
)

func (d *storedDomain) isReady() bool { return d.State == stateReady }

// markNotReady records that the vendor no longer signs with an acceptable key.
func (d *storedDomain) markNotReady() {
	if d.isReady() {
		d.State = stateWaiting
	}
}

// A deliveredKey is a key that was sent to a vendor.
type deliveredKey struct {
	Selector string `json:"selector"`
	// PublicKey is the p= value of the key's record. If the connector lost its files and recovered
	// the key from authd, it is the checksum of that value instead.
	PublicKey   string    `json:"public"`
	DeliveredAt time.Time `json:"at"`
	Accepted    bool      `json:"sent,omitempty"` // the vendor accepted the key; false means unknown
	Verified    bool      `json:"good,omitempty"` // the vendor has signed with the key
	// SealedPrivateKey is the encrypted private key. It is kept for rollback, because nodes deliver
	// a retired key for only a few minutes.
	SealedPrivateKey []byte `json:"sealed"`
}

// checksumIsIn reports whether k is among checksums. Comparing selectors would not do, because they
// are reused.
func (k *deliveredKey) checksumIsIn(checksums []string) bool {
	return slices.Contains(checksums, k.checksum())
}

// matches reports whether k is the key whose record has the p= value publicKey.
func (k *deliveredKey) matches(publicKey string) bool {
	return k.PublicKey != "" && k.checksum() == api.KeyChecksum(publicKey)
}

func (k *deliveredKey) checksum() string {
	const checksumLength = 16
	if len(k.PublicKey) == checksumLength {
		return k.PublicKey
	}
	return api.KeyChecksum(k.PublicKey)
}

// keyUsage returns the keys with which the vendor may be signing.
func (d *storedDomain) keyUsage() api.DomainKeyUsage {
	usage := api.DomainKeyUsage{Domain: d.Domain, Selectors: []string{}}
	for _, k := range append(slices.Clone(d.PreviousKeys), d.CurrentKey) {
		if k.Selector == "" {
			continue
		}
		usage.Checksums = append(usage.Checksums, k.checksum())
		if !slices.Contains(usage.Selectors, k.Selector) {
			usage.Selectors = append(usage.Selectors, k.Selector)
		}
	}
	return usage
}

// setCurrentKey records that k is being sent to the vendor. The domain is no longer ready.
func (d *storedDomain) setCurrentKey(k deliveredKey) {
	if d.CurrentKey.Selector != "" && d.CurrentKey.checksum() != k.checksum() {
		const maxPreviousKeys = 4 // reached only if the vendor finds no record for years
		d.PreviousKeys = append(d.PreviousKeys, d.CurrentKey)
		d.PreviousKeys = slices.Clone(d.PreviousKeys[max(0, len(d.PreviousKeys)-maxPreviousKeys):])
	}
	d.CurrentKey, d.NextCheckAt = k, time.Time{}
	d.markNotReady()
}

// cancelKeySwitchAnnouncement withdraws an announced key switch, and reports whether the domain is
// ready again. It is, unless it is unknown which key the vendor has.
func (d *storedDomain) cancelKeySwitchAnnouncement() (ready bool) {
	d.State = stateWaiting
	if d.Managed && (d.CurrentKey.Accepted || d.CurrentKey.Selector == "") {
		d.State = stateReady
	}
	return d.isReady()
}

// keyToRollBackTo returns the latest previous key that worked and is still in replaced, the
// checksums of the keys that receivers accept. It returns nil if there is none.
func (d *storedDomain) keyToRollBackTo(replaced []string) *deliveredKey {
	for _, k := range slices.Backward(d.PreviousKeys) {
		if k.Verified && k.checksumIsIn(replaced) {
			return &k
		}
	}
	return nil
}

// staysRolledBack reports whether the vendor should keep its old key, because it recently failed to
// find the record of the new public key.
func (d *storedDomain) staysRolledBack(replaced []string, key string) bool {
	return d.RolledBackPublicKey == key && time.Since(d.RolledBackAt) < failedKeyCooldown && d.CurrentKey.checksumIsIn(replaced)
}

// scheduleNextCheck sets d.NextCheckAt after a step that ended with err, and records a rejection. A
// ready domain is checked after readyInterval. A waiting domain backs off, starting at no less than
// minDelay so that other domains are served.
func (d *storedDomain) scheduleNextCheck(err error, now time.Time, minDelay, readyInterval time.Duration) {
	switch {
	case err != nil:
		d.Reason = strings.TrimPrefix(err.Error(), errVendorRejected.Error()+": ")
		d.NextCheckAt = now.Add(rejectedCallRetryInterval)
		if d.State == stateKeySwitchAnnounced {
			d.cancelKeySwitchAnnouncement()
		}
		if !d.isReady() {
			d.State = stateFailed
		}
	case d.NextCheckAt.After(now):
		// A check is already scheduled.
	case d.isReady() && d.Reason == "":
		d.NextCheckAt = now.Add(readyInterval)
	default:
		d.NextCheckAt = now.Add(min(max(now.Sub(d.WaitingSince)/2, minNotReadyCheckInterval, minDelay), maxNotReadyCheckInterval))
	}
}

// A domainStore keeps the domain records of one account in a directory.
type domainStore struct {
	dir    *keyclient.AtomicDir
	sealer *keyclient.Sealer
}

const domainFileSuffix = ".json"

func openDomainStore(dir, keyFile string) (*domainStore, error) {
	var sealer *keyclient.Sealer
	if keyFile != "" {
		// A ownKeyVendor receives no keys, so it needs no key file.
		var err error
		if sealer, err = keyclient.OpenSealer(keyFile); err != nil {
			return nil, fmt.Errorf("opening state_key_file: %w", err)
		}
	}
	d := keyclient.PrivateDir(dir)
	d.SyncWrites = true
	return &domainStore{dir: d, sealer: sealer}, nil
}

// load reads all domain records. It writes nothing, because authd-connector check may run as root.
func (s *domainStore) load() (map[string]*domainEntry, error) {
	if _, err := os.Stat(s.dir.Path); errors.Is(err, fs.ErrNotExist) {
		return map[string]*domainEntry{}, nil
	}
	root, err := s.dir.Open()
	if err != nil {
		return nil, err
	}
	defer root.Close()
	files, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(f fs.DirEntry) bool { return !strings.HasSuffix(f.Name(), domainFileSuffix) })
	entries := make(map[string]*domainEntry, len(files))
	for _, f := range files {
		text, err := root.ReadFile(f.Name())
		if err != nil {
			return nil, err
		}
		d := &domainEntry{}
		if err := json.Unmarshal(text, &d.storedDomain); err != nil {
			return nil, fmt.Errorf("%s is damaged: delete it, and the connector recovers its state from the vendor: %w", f.Name(), err)
		}
		entries[d.Domain] = d
	}
	return entries, nil
}

func (s *domainStore) save(d *storedDomain) error {
	if !keyclient.IsSafeFileName(d.Domain) {
		return fmt.Errorf("%q is not a safe file name", d.Domain)
	}
	text, err := json.Marshal(d)
	if err != nil {
		return err
	}
	return s.dir.WriteFile(d.Domain+domainFileSuffix, text)
}

// sealKey returns the record of a key that is about to be sent to the vendor, with its private key
// encrypted.
func (s *domainStore) sealKey(domain string, k api.SigningKey) deliveredKey {
	return deliveredKey{
		Selector: k.Selector, PublicKey: k.PublicKey, DeliveredAt: time.Now(), SealedPrivateKey: s.sealer.Seal(domain+" "+k.PublicKey, []byte(k.PrivateKey)),
	}
}

// unsealKey decrypts a key that was sent to the vendor earlier.
func (s *domainStore) unsealKey(domain string, k deliveredKey) (api.SigningKey, error) {
	text, err := s.sealer.Open(domain+" "+k.PublicKey, k.SealedPrivateKey)
	return api.SigningKey{Domain: domain, Selector: k.Selector, PublicKey: k.PublicKey, PrivateKey: api.SecretString(text), Algorithm: "rsa"}, err
}
