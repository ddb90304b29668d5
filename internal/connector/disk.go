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

// vendorDomain is what the connector knows of a domain at a vendor. Each has a file of its own.
type domainRecord struct {
	Domain string `json:"domain"`
	// Registered is the registered domain that it is in, or itself.
	RegisteredDomain string `json:"registered,omitempty"`
	// Known says that the vendor has the domain, and that authd made it there.
	Managed bool `json:"known,omitempty"`
	// Published says that authd published the records that the vendor wanted, such as that of its own key.
	Published bool `json:"published,omitempty"`
	// Given is the key that the vendor got last. It counts as in use before the call.
	Current deliveredKey `json:"given,omitzero"`
	// Old are keys from before, the latest last, until the vendor signs with Given.
	Previous []deliveredKey `json:"old,omitempty"`
	// Refused is the public key whose record the vendor did not find in time.
	FailedKey   string      `json:"refused,omitempty"`
	FailedKeyAt time.Time   `json:"refused_at,omitzero"`
	State       domainState `json:"state,omitempty"`
	// Declined says that the vendor refused the next key, whatever the state. Reason says why.
	KeyRejected bool `json:"declined,omitempty"`
	// Since is when the domain began to wait for the vendor.
	WaitingSince time.Time `json:"since,omitzero"`
	// WasReady says that the vendor signed for the domain once.
	WasReady bool `json:"was_ready,omitempty"`
	// Again is when the vendor, which had given up, was asked to look for the key's record again. Zero: it found the record since.
	RestartedAt time.Time `json:"again,omitzero"`
	// Reason says why the domain is not ready, or what else is missing.
	Reason string `json:"reason,omitempty"`
	// Next is when to check it again.
	NextCheck time.Time `json:"next,omitzero"`
}

// vendorState is how a domain stands at a vendor.
type domainState string

const (
	// stateWaiting: the vendor does not sign for the domain yet, or not with a key that it may use.
	stateWaiting domainState = ""
	// stateReady: the vendor signs with Given, or still with a key before it that is not stolen. Reason may say that a newer key
	// was refused.
	stateReady domainState = "ready"
	// stateAnnounced: the vendor still signs, but authd knows that it will not while it looks for the record of the next key. The
	// vendor has not accepted that key yet.
	stateAnnounced domainState = "announced"
	// stateFailed: somebody has to do something, and Reason says what.
	stateFailed domainState = "failed"
)

func (d *domainRecord) isReady() bool { return d.State == stateReady }

// notReady notes that the vendor does not sign any more, or not with a key that it may use.
func (d *domainRecord) markNotReady() {
	if d.isReady() {
		d.State = stateWaiting
	}
}

// givenToVendor is a key that a vendor has.
type deliveredKey struct {
	Selector    string    `json:"selector"`
	PublicKey   string    `json:"public"` // the p= of its record. Its api.KeySum, if the connector lost its disk, and has it from authd
	DeliveredAt time.Time `json:"at"`
	Accepted    bool      `json:"sent,omitempty"` // the vendor accepted it; false: nobody knows
	Verified    bool      `json:"good,omitempty"` // the vendor signed with it once
	// Sealed is the private key, encrypted. Nodes give an old key for a few minutes only.
	Sealed []byte `json:"sealed"`
}

// in says whether a list of authd's has this very key. Selectors are used again.
func (k *deliveredKey) isIn(checksums []string) bool { return slices.Contains(checksums, k.checksum()) }

// is says whether this is authd's key with this p= in its record.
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

// inUse are the keys that the vendor may sign with.
func (d *domainRecord) keyUsage() api.DomainKeyUsage {
	usage := api.DomainKeyUsage{Domain: d.Domain, Selectors: []string{}}
	for _, k := range append(slices.Clone(d.Previous), d.Current) {
		if k.Selector == "" {
			continue
		}
		if usage.Checksums = append(usage.Checksums, k.checksum()); !slices.Contains(usage.Selectors, k.Selector) {
			usage.Selectors = append(usage.Selectors, k.Selector)
		}
	}
	return usage
}

// replace notes that the vendor gets another key.
func (d *domainRecord) setCurrentKey(k deliveredKey) {
	if d.Current.Selector != "" && d.Current.checksum() != k.checksum() {
		const maxPreviousKeys = 4 // more wait only if the vendor finds no record for years
		d.Previous = append(d.Previous, d.Current)
		d.Previous = slices.Clone(d.Previous[max(0, len(d.Previous)-maxPreviousKeys):])
	}
	d.Current, d.NextCheck = k, time.Time{}
	d.markNotReady()
}

// goOn takes back what was announced: the vendor goes on signing with the key that it has, unless nobody knows which one that is.
func (d *domainRecord) cancelAnnouncement() (ready bool) {
	if d.State = stateWaiting; d.Managed && (d.Current.Accepted || d.Current.Selector == "") {
		d.State = stateReady
	}
	return d.isReady()
}

// wayBack is the last key that worked and whose signatures receivers still accept; nil: there is none.
func (d *domainRecord) rollbackKey(replaced []string) *deliveredKey {
	for _, k := range slices.Backward(d.Previous) {
		if k.Verified && k.isIn(replaced) {
			return &k
		}
	}
	return nil
}

// keepsOld says whether the vendor goes on with an old key because it did not find the record of the new one.
func (d *domainRecord) staysRolledBack(replaced []string, key string) bool {
	return d.FailedKey == key && time.Since(d.FailedKeyAt) < failedKeyCooldown && d.Current.isIn(replaced)
}

// plan says when to check the domain again. ready is the time until then for a domain that is ready. For others, busy is the shortest
// time, so that other domains get their turn.
func (d *domainRecord) scheduleNextCheck(err error, now time.Time, minDelay, readyInterval time.Duration) {
	switch {
	case err != nil:
		d.Reason, d.NextCheck = strings.TrimPrefix(err.Error(), errRejected.Error()+": "), now.Add(rejectedRetryInterval)
		if d.State == stateAnnounced {
			d.cancelAnnouncement()
		}
		if !d.isReady() {
			d.State = stateFailed
		}
	case d.NextCheck.After(now): // it is planned already
	case d.isReady() && d.Reason == "":
		d.NextCheck = now.Add(readyInterval)
	default:
		d.NextCheck = now.Add(min(max(now.Sub(d.WaitingSince)/2, minCheckInterval, minDelay), maxCheckInterval))
	}
}

// vendorDisk keeps what a vendor has.
type domainStore struct {
	dir    *keyclient.Dir
	sealer *keyclient.Sealer
}

const recordFileSuffix = ".json"

func openDomainStore(dir, keyFile string) (*domainStore, error) {
	var sealer *keyclient.Sealer
	if keyFile != "" { // a recordVendor gets no keys
		var err error
		if sealer, err = keyclient.OpenSealer(keyFile); err != nil {
			return nil, fmt.Errorf("opening state_key_file: %w", err)
		}
	}
	d := keyclient.PrivateDir(dir)
	d.SyncWrites = true
	return &domainStore{dir: d, sealer: sealer}, nil
}

// load reads all domains. It changes nothing on the disk, because authd-connector check may run as root.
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
	files = slices.DeleteFunc(files, func(f fs.DirEntry) bool { return !strings.HasSuffix(f.Name(), recordFileSuffix) })
	entries := make(map[string]*domainEntry, len(files))
	for _, f := range files {
		text, err := root.ReadFile(f.Name())
		if err != nil {
			return nil, err
		}
		d := &domainEntry{}
		if err := json.Unmarshal(text, &d.domainRecord); err != nil {
			return nil, fmt.Errorf("%s is damaged: delete it, and the connector asks the vendor: %w", f.Name(), err)
		}
		entries[d.Domain] = d
	}
	return entries, nil
}

func (s *domainStore) save(d *domainRecord) error {
	if !keyclient.IsSafeFileName(d.Domain) {
		return fmt.Errorf("%q cannot be the name of a file", d.Domain)
	}
	text, err := json.Marshal(d)
	if err != nil {
		return err
	}
	return s.dir.WriteFile(d.Domain+recordFileSuffix, text)
}

// given is a key that the vendor is about to get.
func (s *domainStore) sealKey(domain string, k api.SigningKey) deliveredKey {
	return deliveredKey{
		Selector: k.Selector, PublicKey: k.PublicKey, DeliveredAt: time.Now(), Sealed: s.sealer.Seal(domain+" "+k.PublicKey, []byte(k.Key)),
	}
}

// open gives a key that the vendor had.
func (s *domainStore) unsealKey(domain string, k deliveredKey) (api.SigningKey, error) {
	text, err := s.sealer.Open(domain+" "+k.PublicKey, k.Sealed)
	return api.SigningKey{Domain: domain, Selector: k.Selector, PublicKey: k.PublicKey, Key: api.SecretString(text), Algorithm: "rsa"}, err
}
