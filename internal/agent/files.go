package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/keyclient"
)

// files are the keys and tables of a mail server that reads files. At each moment a mail server can start with them:
//
//  1. New keys are written. Each selector has its own file.
//  2. The tables are replaced, one after the other. A table keeps the lines that the next one still refers to.
//  3. The mail server reloads.
//  4. The agent tells authd which keys the mail server uses now. So authd knows when it can revoke the old ones.
//  5. The state is written. If the agent ends before that, the next one does all this again.
//  6. Keys that no table has had for a while are deleted.
//
// Each minute, the agent checks whether the files are as it wrote them (files_keep.go).
type fileWriter struct {
	outputConfig
	holdPeriod time.Duration // for how long keys stay in the tables while no node names them
	nodes      *keyclient.FailoverClient
	disk       *keyclient.Dir
	logger     *slog.Logger
	now        func() time.Time
	// fetch gets the private keys for a From: domain.
	fetch func(ctx context.Context, from string) (api.SigningDocument, error)
	// report tells authd which keys are in use.
	report func(ctx context.Context, report api.KeyUsageReport) error
	state  fileState
	// listing has the domains of a list that is not complete. nil: there is none.
	listing    map[string]api.FromDomainKeys
	savedAt    time.Time // when the state was last written
	verifiedAt time.Time // when the files were last compared with the state
	reportedAt time.Time // when authd last heard of all keys
	// reloaded says that the mail server had to reload.
	reloaded bool
	// good is when the files last had what the nodes said, in Unix seconds.
	lastSynced atomic.Int64
}

// filesState is what the files are made of, without private keys.
type fileState struct {
	// Next is the place in the feed up to which the files are complete.
	Cursor string `json:"next"`
	// LastReply is when a node last said that the keys in From sign.
	LastReply time.Time `json:"last_reply"`
	// Alone says that no node answers. There may be new domains that the agent has not heard of.
	Offline bool `json:"alone,omitempty"`
	// From are the domains in the tables.
	From map[string]tableDomain `json:"from"`
	// Owed are domains whose keys the files do not have. If From has them too, their old keys sign until a node gives
	// the new ones.
	Missing map[string]api.FromDomainKeys `json:"owed,omitempty"`
	// Sums are those of the keys' files.
	Checksums map[string]string `json:"sums"`
	// Unused are files of keys that no table has, with the time when that was first seen.
	UnusedSince map[string]time.Time `json:"unused,omitempty"`
}

// signer is a From: domain in the tables.
type tableDomain struct {
	api.FromDomainKeys
	// HoldSeconds is for how long the pool lets mail servers use the keys after a node last named them.
	HoldSeconds int64 `json:"hold_seconds"`
	// Until is when a node last named these keys, if the nodes name others since. Zero: they name these.
	SupersededAt time.Time `json:"until,omitzero"`
}

const (
	stateFile = "state.json"
	keysDir   = "keys"
	// linger is for how long a key stays after the tables have no line with it. A mail server may have begun to send a
	// message.
	unusedKeyGracePeriod = 15 * time.Minute
	// tidyTime is how often the files are tidied up, and the state is written, while no key changes.
	saveInterval  = 5 * time.Minute
	reloadTimeout = 30 * time.Second
	// reloadPause is how long the mail server has peace after a reload. Keys are published long before they sign, so none is late.
	reloadCooldown = 5 * time.Second
	// fetches is how many domains' keys are asked for at a time.
	maxConcurrentFetches = 8
)

func newFileWriter(cfg outputConfig, holdPeriod time.Duration, n *keyclient.FailoverClient, logger *slog.Logger) (*fileWriter, error) {
	d, err := cfg.newDir()
	if err != nil {
		return nil, err
	}
	fetch := func(ctx context.Context, from string) (api.SigningDocument, error) {
		return n.SigningKeys(ctx, "", from)
	}
	f := &fileWriter{outputConfig: cfg, holdPeriod: holdPeriod, nodes: n, disk: d, logger: logger, now: time.Now, fetch: fetch, report: n.ReportKeyUsage}
	return f, f.loadState()
}

// open reads what the agent before left.
func (f *fileWriter) loadState() error {
	root, err := f.disk.Open()
	if err != nil {
		return fmt.Errorf("opening %s: %w", f.Dir, err)
	}
	defer root.Close()
	text, err := root.ReadFile(stateFile)
	if err == nil {
		err = json.Unmarshal(text, &f.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.logger.Warn("making all files anew", "directory", f.Dir, "error", err)
		f.state = fileState{}
	}
	return nil
}

// takeGathered is take, and then gathers news for a moment if the mail server had to reload. Customers decide how often something changes.
func (f *fileWriter) applyChangesThrottled(ctx context.Context, page api.SigningChanges) error {
	f.reloaded = false
	err := f.applyChanges(ctx, page)
	if f.reloaded {
		select {
		case <-time.After(reloadCooldown):
		case <-ctx.Done():
		}
	}
	return err
}

// take makes the files say what a part of the feed says. After an error, the same part can be taken again.
func (f *fileWriter) applyChanges(ctx context.Context, page api.SigningChanges) error {
	if page.First {
		f.listing = map[string]api.FromDomainKeys{}
	}
	changed := map[string]api.FromDomainKeys{}
	for _, item := range page.Items {
		if item.Tenant != "" {
			return keyclient.ErrTokenRequiresTenant
		}
		if f.listing != nil {
			f.listing[item.From] = item
		} else {
			changed[item.From] = item
		}
	}
	if f.listing != nil {
		if !page.Complete {
			return nil
		}
		changed = maps.Clone(f.listing)
		for from := range f.state.From {
			if _, ok := changed[from]; !ok {
				changed[from] = api.FromDomainKeys{From: from}
			}
		}
	}
	next := f.state.clone()
	next.Cursor, next.LastReply, next.Offline = page.Next, f.now(), false
	verified := f.verifyIfDue(&next)
	for from, item := range next.Missing {
		if _, ok := changed[from]; !ok {
			changed[from] = item
		}
	}
	next.Missing = map[string]api.FromDomainKeys{}
	if len(changed) > 0 || f.listing != nil || verified || f.state.Offline { // a mail server needs its tables also if they are empty
		if err := f.updateFiles(ctx, &next, changed); err != nil {
			return err
		}
	}
	if err := f.reportKeyUsage(ctx, next.From, changed); err != nil {
		// The files are good, and authd waits for us no longer than it must.
		f.logger.Warn("telling authd which keys are in use", "error", err)
		f.reportedAt = time.Time{}
	}
	if len(next.Missing) == 0 {
		f.lastSynced.Store(f.now().Unix())
	}
	if len(changed) == 0 && f.now().Sub(f.savedAt) < saveInterval {
		f.state, f.listing = next, nil // if the agent ends now, the next one hears the last news again
		return nil
	}
	if err := f.saveState(next); err != nil {
		return err
	}
	f.listing = nil
	return nil
}

// change writes keys and tables, and lets the mail server reload.
func (f *fileWriter) updateFiles(ctx context.Context, next *fileState, changed map[string]api.FromDomainKeys) error {
	holdSeconds, missing, err := f.writeKeys(ctx, changed, next.Checksums)
	if err != nil {
		return err
	}
	for from, item := range changed {
		switch {
		case missing[from] != nil:
			next.Missing[from] = item
			old := next.From[from]
			if len(old.Selectors) == 0 {
				old = missingKeyEntry(from)
			} else if old.SupersededAt.IsZero() {
				old.SupersededAt = next.LastReply
			}
			next.From[from] = old
			f.logger.Warn("no node gives the keys of a domain", "from", from, "error", missing[from])
		case len(item.Selectors) == 0 && item.NoKey == "":
			delete(next.From, from)
		default:
			next.From[from] = tableDomain{FromDomainKeys: item, HoldSeconds: holdSeconds[from]}
		}
	}
	return f.updateTables(ctx, next, len(changed) > 0)
}

// refer makes the tables say what the state says. The mail server reloads if a table said something else, or if it must.
func (f *fileWriter) updateTables(ctx context.Context, next *fileState, forceReload bool) error {
	wrote, err := f.writeTables(next)
	if err != nil || !wrote && !forceReload {
		return err
	}
	return f.reload(ctx)
}

// writeKeys writes the private keys of the domains that changed, and notes the sums of the files. hold is for how many
// seconds a domain's keys are good. missing says why there are none of a domain.
func (f *fileWriter) writeKeys(ctx context.Context, changed map[string]api.FromDomainKeys, checksums map[string]string) (holdSeconds map[string]int64, missing map[string]error, err error) {
	holdSeconds, missing = map[string]int64{}, map[string]error{}
	domains := slices.Sorted(maps.Keys(changed))
	for batch := range slices.Chunk(domains, maxConcurrentFetches) {
		fetched, errs := make([]api.SigningDocument, len(batch)), make([]error, len(batch))
		var g errgroup.Group
		for i, from := range batch {
			if len(changed[from].Selectors) > 0 {
				g.Go(func() error {
					fetched[i], errs[i] = keyclient.FetchMatching(ctx, f.fetch, from, keyclient.FeedFingerprint(changed[from]))
					return nil
				})
			}
		}
		_ = g.Wait() // the errors are in failed
		for i, from := range batch {
			if errs[i] != nil {
				missing[from] = errs[i]
				continue
			}
			holdSeconds[from] = fetched[i].CacheSeconds
			for _, k := range fetched[i].Selectors {
				if checksums[keyFileName(k.Domain, k.Selector)], err = f.writeKey(k); err != nil {
					return nil, nil, fmt.Errorf("writing the key of %s: %w", from, err)
				}
			}
		}
	}
	return holdSeconds, missing, ctx.Err()
}

// keyName is the file of a private key.
func keyFileName(domain, selector string) string {
	return filepath.Join(keysDir, domain, selector+".pem")
}

// writeKey gives the sum of the file.
func (f *fileWriter) writeKey(k api.SigningKey) (checksum string, err error) {
	if !keyclient.IsSafeFileName(k.Domain) || !keyclient.IsSafeFileName(k.Selector) {
		return "", fmt.Errorf("%q and %q cannot be names of files", k.Domain, k.Selector)
	}
	text, err := privateKeyPEM(k)
	if err != nil {
		return "", err
	}
	_, err = f.writeIfChanged(keyFileName(k.Domain, k.Selector), []byte(text))
	return fileChecksum([]byte(text)), err
}

// write replaces a file that differs.
func (f *fileWriter) writeIfChanged(name string, text []byte) (wrote bool, err error) {
	root, err := f.disk.Open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	if existing, err := f.disk.ReadFile(root, name); err == nil && bytes.Equal(existing, text) {
		return false, nil
	}
	return true, f.disk.WriteFile(name, text)
}

// writeTables replaces the tables that differ. In between, each line that a table refers to is there.
func (f *fileWriter) writeTables(next *fileState) (wrote bool, err error) {
	fallback := api.NoKeyReject
	if next.Offline {
		fallback = api.NoKeyDelay
	}
	tables := tableFormats[f.Format](tableItems(next.From), fallback, func(domain, selector string) string { return filepath.Join(f.Dir, keyFileName(domain, selector)) })
	root, err := f.disk.Open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	writeTable := func(t lookupTable, kept map[string]string) error {
		replaced, err := f.writeIfChanged(t.name, t.render(kept))
		wrote = wrote || replaced
		if err != nil {
			return fmt.Errorf("writing table: %w", err)
		}
		return nil
	}
	for _, t := range tables {
		kept := map[string]string{}
		if existing, err := root.ReadFile(t.name); err == nil && t.isReferenced {
			kept = parseTableLines(existing)
		}
		if err := writeTable(t, kept); err != nil {
			return wrote, err
		}
	}
	for _, t := range tables { // now nothing refers to the lines that were kept
		if err := writeTable(t, nil); err != nil {
			return wrote, err
		}
	}
	return wrote, nil
}

// reload runs the command that makes the mail server read the tables.
func (f *fileWriter) reload(ctx context.Context) error {
	if len(f.Reload) == 0 {
		return nil
	}
	f.reloaded = true
	return f.disk.RunStep("reload", func() error {
		ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
		defer cancel()
		output, err := exec.CommandContext(ctx, f.Reload[0], f.Reload[1:]...).CombinedOutput()
		if err != nil {
			const maxOutputBytes = 300
			return fmt.Errorf("reload: %s: %w: %s", strings.Join(f.Reload, " "), err, bytes.TrimSpace(output[:min(len(output), maxOutputBytes)]))
		}
		return nil
	})
}

// reportSelectors reports the keys of the domains that changed, and now and then those of all.
func (f *fileWriter) reportKeyUsage(ctx context.Context, from map[string]tableDomain, changed map[string]api.FromDomainKeys) error {
	fullReport := f.now().Sub(f.reportedAt) >= keyclient.FullReportInterval
	used := map[string]map[string]bool{} // selectors, by the domain that signs
	include := func(name string) {
		for _, state := range []api.FromDomainKeys{f.state.From[name].FromDomainKeys, changed[name], from[name].FromDomainKeys} {
			for _, s := range state.Selectors {
				used[s.Domain] = map[string]bool{}
			}
		}
	}
	for name := range changed {
		include(name)
	}
	for name := range from {
		if fullReport {
			include(name)
		}
	}
	for _, entry := range from {
		for _, s := range entry.Selectors {
			if used[s.Domain] != nil {
				used[s.Domain][s.Selector] = true
			}
		}
	}
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(used)), keyclient.MaxReportItems) {
		var report api.KeyUsageReport
		for _, domain := range batch {
			selectors := slices.AppendSeq([]string{}, maps.Keys(used[domain])) // authd refuses null
			slices.Sort(selectors)
			report.Items = append(report.Items, api.DomainKeyUsage{Domain: domain, Selectors: selectors})
		}
		if err := f.report(ctx, report); err != nil {
			return err
		}
	}
	if fullReport {
		f.reportedAt = f.now()
	}
	return nil
}

// save tidies up, and writes the state.
func (f *fileWriter) saveState(next fileState) error {
	if err := f.deleteObsoleteFiles(&next); err != nil {
		return err
	}
	text, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("encoding the state of %s: %w", f.Dir, err)
	}
	if _, err := f.writeIfChanged(stateFile, text); err != nil {
		return fmt.Errorf("writing %s: %w", stateFile, err)
	}
	f.state, f.savedAt = next, f.now()
	return nil
}
