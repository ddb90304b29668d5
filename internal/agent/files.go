package agent

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/api/english"
)

// A fileWriter maintains the key files and lookup tables of a mail server that reads files. It
// applies a change in an order that leaves the files usable at every moment:
//
//   - It saves the names of the key files that it lacks, and then fetches and writes those keys.
//   - It replaces the tables one by one. A table keeps the lines that the next table still refers
//     to.
//   - It makes the mail server reload.
//   - It saves its state. If the agent stops before that, the next agent repeats all steps.
//   - It acknowledges the change, so that authd knows when it can revoke the old keys.
//   - It deletes keys that have been in no table for [unusedKeyGracePeriod].
//
// Every [fileVerifyInterval] it checks that the files are still as it wrote them.
type fileWriter struct {
	outputConfig
	maxAge    time.Duration // cache_ttl
	nodes     *failoverClient
	outputDir *atomicDir
	logger    *slog.Logger
	now       func() time.Time
	// fetchKeys returns the private keys for a From: domain.
	fetchKeys func(ctx context.Context, from string) (api.SigningDocument, error)
	// acknowledge sends an acknowledgment, and tokenClaimed is set once the cluster has accepted one.
	acknowledge  func(context.Context, api.Acknowledgment) error
	tokenClaimed bool
	// keysWithdrawn is set once all keys are gone after the token was revoked.
	keysWithdrawn bool
	state         outputDirState
	keyFilesMu    sync.Mutex // guards the checksums and fingerprints in state while keys are being written
	// initialListing collects the domains of the feed's initial listing. It is nil if no listing is
	// in progress.
	initialListing  map[string]api.FromDomainKeys
	stateSavedAt    time.Time // when the state was last written
	filesVerifiedAt time.Time // when the files were last compared with the state
	// lastPageCausedReload is set if the latest page of changes caused a reload.
	lastPageCausedReload bool
	warnedOfSize         bool // the log says that there are more than maxKeyFileDomains
	// lastSyncedUnix is when the files last contained all keys that the feed lists, in Unix
	// seconds.
	lastSyncedUnix atomic.Int64
}

// An outputDirState describes the contents of an output directory. It contains no private keys.
type outputDirState struct {
	// FeedCursor is the position in the change feed up to which the files are complete.
	FeedCursor string `json:"next"`
	// TokenChecksum identifies the token with which the feed was read.
	TokenChecksum string `json:"token_sum"`
	// LastConfirmedAt is the start of the lease on the keys in TableDomains, and MaxAgeSeconds is
	// its length.
	LastConfirmedAt time.Time `json:"last_reply"`
	MaxAgeSeconds   int64     `json:"max_age_seconds"`
	// TableDomains holds the domains in the tables, by From: domain.
	TableDomains map[string]lookupTableDomain `json:"from"`
	// DomainsMissingKeys holds the domains whose current keys are not in the files. If such a
	// domain has keys in TableDomains, those keep signing until a node delivers the new ones.
	DomainsMissingKeys map[string]api.FromDomainKeys `json:"owed,omitempty"`
	// ChecksumByKeyFile holds the checksum of each key file, by file name, or "" if that is not known
	// yet. The agent deletes no other key file.
	ChecksumByKeyFile map[string]string `json:"sums"`
	// FingerprintByKeyFile says which key each checksum belongs to, because selectors are reused.
	FingerprintByKeyFile map[string]string `json:"fingerprints"`
	// UnusedSinceByKeyFile records, by file name, when a key file was first found to be in no
	// table.
	UnusedSinceByKeyFile map[string]time.Time `json:"unused,omitempty"`
}

// A lookupTableDomain is a From: domain in the tables.
type lookupTableDomain struct {
	api.FromDomainKeys
	// SupersededAt is the start of the last lease on these keys, if the feed has since listed others.
	// It is zero if they are current.
	SupersededAt time.Time `json:"until,omitzero"`
}

const (
	stateFile = "state.json"
	keysDir   = "keys"
	// unusedKeyGracePeriod is how long a key file stays after the tables stop referring to it. The
	// mail server may be in the middle of a message.
	unusedKeyGracePeriod = 15 * time.Minute
	// stateSaveInterval is how often old files are deleted and the state is saved while no key
	// changes.
	stateSaveInterval       = 5 * time.Minute
	mailServerReloadTimeout = 30 * time.Second
	// mailServerReloadCooldown is the minimum time between reloads of the mail server. Keys are
	// published long before they sign, so the delay is harmless.
	mailServerReloadCooldown = 5 * time.Second
	// maxConcurrentFetches limits how many domains' keys are requested at a time.
	maxConcurrentFetches = 8
)

func newFileWriter(
	cfg outputConfig, maxAge time.Duration, n *failoverClient, logger *slog.Logger,
) (*fileWriter, error) {
	d, err := cfg.newDir()
	if err != nil {
		return nil, err
	}
	fetch := func(ctx context.Context, from string) (api.SigningDocument, error) {
		return n.SigningKeys(ctx, "", from)
	}
	f := &fileWriter{
		outputConfig: cfg,
		maxAge:       maxAge,
		nodes:        n,
		outputDir:    d,
		logger:       logger,
		now:          time.Now,
		fetchKeys:    fetch,
		acknowledge:  n.Acknowledge,
	}
	if err := f.loadState(); err != nil {
		return nil, err
	}
	if f.state.TokenChecksum != n.tokenChecksum {
		// This token may cover other domains, and only a full listing shows that.
		f.state.FeedCursor = ""
		f.state.TokenChecksum = n.tokenChecksum
	}
	return f, nil
}

// loadState reads the state that the previous agent saved. If the state is damaged or lost, all
// files are regenerated.
func (f *fileWriter) loadState() error {
	root, err := f.outputDir.Open()
	if err != nil {
		return fmt.Errorf("opening %s: %w", f.Dir, err)
	}
	defer root.Close()
	text, err := root.ReadFile(stateFile)
	if err == nil {
		err = json.Unmarshal(text, &f.state)
	}
	if ignoreNotExist(err) != nil {
		f.logger.Warn("cannot read the saved state: regenerating all files", "directory", f.Dir, "error", err)
	}
	if err != nil {
		f.state = outputDirState{}
	}
	// Even a state that can be read may have been emptied, or replaced with an old copy.
	files := f.keyFilesInTables(root)
	maps.Copy(files, f.state.ChecksumByKeyFile)
	f.state.ChecksumByKeyFile = files
	if f.state.FingerprintByKeyFile == nil {
		f.state.FingerprintByKeyFile = map[string]string{}
	}
	return nil
}

// keyFilesInTables returns the key files to which the agent's tables refer, with empty checksums.
func (f *fileWriter) keyFilesInTables(root *os.Root) map[string]string {
	keyTable := tableFormats[f.Format](nil, func(api.SigningSelector) string { return "" })[0]
	text, _ := root.ReadFile(keyTable.name)
	lines, ok := strings.CutPrefix(string(text), tableHeader)
	files := map[string]string{}
	if !ok {
		return files
	}
	for line := range strings.SplitSeq(lines, "\n") {
		if _, name, ok := strings.Cut(line, filepath.Join(f.Dir, keysDir)+"/"); ok {
			files[filepath.Join(keysDir, name)] = ""
		} else if domain, selectors, ok := strings.Cut(line, ": "); ok { // Exim's table has no paths
			for selector := range strings.SplitSeq(selectors, " : ") {
				files[f.keyFileName(domain, selector, "")] = ""
			}
		}
	}
	return files
}

// claimDirectory creates the state file, which marks the directory as the agent's. It refuses a new
// directory that has other files, because keys and tables could replace them.
func (f *fileWriter) claimDirectory() error {
	root, err := f.outputDir.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Lstat(stateFile); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(f.state.ChecksumByKeyFile) > 0 { // the state was lost, but the tables are an agent's
		return f.writeState(f.state)
	}
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || isTempFile(e.Name()) {
			return nil // an unreadable directory, such as lost+found, is in no danger
		}
		if e.Type().IsRegular() {
			// After a revocation, an agent of v0.10.0 left its tables without a state file.
			if text, _ := root.ReadFile(name); bytes.HasPrefix(text, []byte(tableHeader)) {
				return nil
			}
		}
		return fmt.Errorf("%s contains %s, but no %s from an agent: empty the directory, or set dir to another",
			f.Dir, name, stateFile)
	})
	if err != nil {
		return err
	}
	return f.writeState(f.state)
}

// applyChangesThrottled calls applyChanges and, if that caused a reload, waits for
// [mailServerReloadCooldown] so that further changes accumulate. Customers control how often
// changes occur.
func (f *fileWriter) applyChangesThrottled(ctx context.Context, page api.SigningChanges) error {
	f.lastPageCausedReload = false
	err := f.applyChanges(ctx, page)
	if f.lastPageCausedReload {
		select {
		case <-time.After(mailServerReloadCooldown):
		case <-ctx.Done():
		}
	}
	return err
}

// applyChanges updates the files to match a page of the change feed. After an error, the caller may
// pass the same page again.
func (f *fileWriter) applyChanges(ctx context.Context, page api.SigningChanges) error {
	if !f.tokenClaimed {
		// Files outlast the agent and its lease, so write none unless the cluster will wait for them.
		if err := f.acknowledge(ctx, api.Acknowledgment{Signer: f.SignerName}); err != nil {
			return fmt.Errorf("cannot write key files with this token: %w", errors.Join(err, f.handleOffline(ctx)))
		}
		if err := f.claimDirectory(); err != nil {
			return err
		}
		f.tokenClaimed = true
	}
	if page.StartsFullList {
		f.initialListing = map[string]api.FromDomainKeys{}
	}
	changed := map[string]api.FromDomainKeys{}
	for _, item := range page.Items {
		if item.Tenant != "" {
			return errTokenRequiresTenant
		}
		if f.initialListing != nil {
			f.initialListing[item.From] = item
		} else {
			changed[item.From] = item
		}
	}
	if f.initialListing != nil {
		if !page.FullListComplete {
			return f.handleOffline(ctx) // the listing may start over any number of times
		}
		changed = maps.Clone(f.initialListing)
		for from := range f.state.TableDomains {
			if _, ok := changed[from]; !ok {
				changed[from] = api.FromDomainKeys{From: from}
			}
		}
	}
	next := f.state.clone()
	next.FeedCursor = page.NextCursor
	next.LastConfirmedAt = leaseStart(page.Lease, f.now())
	next.MaxAgeSeconds = page.Lease.MaxAgeSeconds
	needsTables := f.verifyIfDue(&next)
	for from, item := range next.DomainsMissingKeys {
		if _, ok := changed[from]; !ok {
			changed[from] = item
		}
	}
	next.DomainsMissingKeys = map[string]api.FromDomainKeys{}
	if f.now().Sub(next.LastConfirmedAt) > f.leaseLength(&next) {
		// The page is too old to renew the lease, so its keys must wait for a later one.
		for from, item := range changed {
			if len(item.Selectors) > 0 {
				next.DomainsMissingKeys[from] = item
				next.TableDomains[from] = missingKeyEntry(item)
				delete(changed, from)
				needsTables = true
			}
		}
	}
	if len(changed) > 0 || f.initialListing != nil || needsTables {
		// After a listing, the mail server needs its tables even if they are empty.
		if err := f.updateFiles(ctx, &next, changed); err != nil {
			return err
		}
	}
	if len(next.DomainsMissingKeys) == 0 {
		f.lastSyncedUnix.Store(next.LastConfirmedAt.Unix())
	}
	if len(changed) == 0 && f.now().Sub(f.stateSavedAt) < stateSaveInterval {
		f.state = next // after a restart, the agent rereads the feed from the saved cursor
	} else if err := f.saveState(next); err != nil {
		return err
	}
	f.initialListing = nil
	for from := range next.DomainsMissingKeys {
		if len(next.TableDomains[from].Selectors) > 0 {
			return nil // a replaced key still signs
		}
	}
	if err := f.acknowledge(ctx, api.Acknowledgment{Signer: f.SignerName, Cursor: next.FeedCursor}); err != nil {
		// The files are correct, and the next page brings another attempt.
		f.logger.Warn("cannot acknowledge the change feed", "error", err)
	}
	return nil
}

// updateFiles writes the keys of the changed domains and the tables, and makes the mail server
// reload.
func (f *fileWriter) updateFiles(
	ctx context.Context, next *outputDirState, changed map[string]api.FromDomainKeys,
) error {
	missing, err := f.writeKeys(ctx, changed)
	if err != nil {
		return err
	}
	for from, item := range changed {
		switch {
		case missing[from] != nil:
			next.DomainsMissingKeys[from] = item
			old := next.TableDomains[from]
			if len(old.Selectors) == 0 {
				old = missingKeyEntry(item)
			} else if old.SupersededAt.IsZero() {
				old.SupersededAt = f.state.LastConfirmedAt
			}
			next.TableDomains[from] = old
		case len(item.Selectors) == 0 && item.NoKeyAction == "" && item.SigningDomain == "":
			delete(next.TableDomains, from)
		default:
			next.TableDomains[from] = lookupTableDomain{FromDomainKeys: item}
		}
	}
	if len(missing) > 0 {
		first := slices.Min(slices.Collect(maps.Keys(missing)))
		f.logger.Warn("cannot fetch the keys of a domain",
			"from", first, "error", missing[first], "other_domains", len(missing)-1)
	}
	f.warnOfSize(next)
	// A change needs a reload even if the files are already right, because an earlier attempt may
	// have written them and then failed. Only another failed fetch changes nothing.
	forceReload := false
	for from := range changed {
		_, wasMissing := f.state.DomainsMissingKeys[from]
		if missing[from] == nil || !wasMissing {
			forceReload = true
		}
	}
	return f.updateTables(ctx, next, forceReload)
}

// maxKeyFileDomains is the largest number of domains with which key files were measured to keep up
// with an emergency for all of them. See "Key files" in docs/reference/limits.md.
const maxKeyFileDomains = 30_000

// checkKeyFileSize returns an error if more than maxKeyFileDomains domains sign for items.
func checkKeyFileSize(items iter.Seq[api.FromDomainKeys]) error {
	domains := map[string]bool{}
	for item := range items {
		if len(item.Selectors) > 0 {
			domains[item.SigningDomain] = true
		}
	}
	if len(domains) <= maxKeyFileDomains {
		return nil
	}
	return fmt.Errorf("key files are tested with %d domains, but there are %d. If all keys are replaced in an "+
		"emergency, the mail server may sign with revoked ones: use the milter instead", maxKeyFileDomains, len(domains))
}

// warnOfSize logs a warning the first time that s has too many domains.
func (f *fileWriter) warnOfSize(s *outputDirState) {
	if f.warnedOfSize {
		return
	}
	err := checkKeyFileSize(func(yield func(api.FromDomainKeys) bool) {
		for _, d := range s.TableDomains {
			if !yield(d.FromDomainKeys) {
				return
			}
		}
	})
	if err != nil {
		f.logger.Warn("too many domains for key files", "directory", f.Dir, "error", err)
		f.warnedOfSize = true
	}
}

// updateTables writes the tables for next. It makes the mail server reload if a table changed or
// forceReload is set. It also does if a domain has lost keys since the last saved state, because an
// earlier attempt may have written the tables and then failed.
func (f *fileWriter) updateTables(ctx context.Context, next *outputDirState, forceReload bool) error {
	wrote, err := f.writeTables(next)
	for from, old := range f.state.TableDomains {
		forceReload = forceReload || len(next.TableDomains[from].Selectors) < len(old.Selectors)
	}
	if err != nil || !wrote && !forceReload {
		return err
	}
	return f.reloadMailServer(ctx)
}

// writeKeys fetches and writes those keys of the changed domains that are not in the files. It
// returns the error for each domain whose keys it could not fetch.
func (f *fileWriter) writeKeys(
	ctx context.Context, changed map[string]api.FromDomainKeys,
) (missing map[string]error, err error) {
	root, err := f.outputDir.Open()
	if err != nil {
		return nil, err
	}
	defer root.Close()
	if err := f.reserveKeyFiles(root, changed); err != nil {
		return nil, err
	}
	// The names of one domain take turns, so that only the first fetches its keys.
	itemsByDomain := map[string][]api.FromDomainKeys{}
	for _, item := range changed {
		itemsByDomain[item.SigningDomain] = append(itemsByDomain[item.SigningDomain], item)
	}
	var mu sync.Mutex // guards missing
	missing = map[string]error{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrentFetches)
	for _, items := range itemsByDomain {
		g.Go(func() error {
			for _, item := range items {
				if err := ctx.Err(); err != nil {
					return err
				}
				keys, err := f.fetchMissingKeys(ctx, root, item)
				if err != nil {
					mu.Lock()
					missing[item.From] = err
					mu.Unlock()
				}
				for _, k := range keys {
					if err := f.writeKey(k); err != nil {
						return fmt.Errorf("writing the key of %s: %w", item.From, err)
					}
				}
			}
			return ctx.Err()
		})
	}
	return missing, g.Wait()
}

// reserveKeyFiles saves the names of new key files before they exist. If the agent is killed, the
// next one then knows that it may delete them.
func (f *fileWriter) reserveKeyFiles(root *os.Root, changed map[string]api.FromDomainKeys) error {
	var added []string
	for _, item := range changed {
		for _, k := range item.Selectors {
			name := f.keyFileName(k.Domain, k.Selector, k.Fingerprint)
			if _, ok := f.state.ChecksumByKeyFile[name]; ok {
				continue
			}
			if _, err := root.Lstat(name); errors.Is(err, fs.ErrNotExist) {
				f.state.ChecksumByKeyFile[name] = ""
				added = append(added, name)
			}
		}
	}
	if len(added) == 0 {
		return nil
	}
	err := f.writeState(f.state)
	if err != nil {
		for _, name := range added {
			delete(f.state.ChecksumByKeyFile, name)
		}
	}
	return err
}

// fetchMissingKeys returns the keys that item lists and that are not in the files.
//
// It does not wait if the node has other keys. The next page of the feed brings another attempt,
// and also a newer item if the node was ahead.
func (f *fileWriter) fetchMissingKeys(
	ctx context.Context, root *os.Root, item api.FromDomainKeys,
) (keys []api.SigningKey, err error) {
	wanted := slices.DeleteFunc(slices.Clone(item.Selectors), func(s api.SigningSelector) bool {
		return f.hasKey(root, s)
	})
	if len(wanted) == 0 {
		return nil, nil
	}
	fetched, err := f.fetchKeys(ctx, item.From)
	if err != nil {
		return nil, err
	}
	for _, s := range wanted {
		i := slices.IndexFunc(fetched.Selectors, func(k api.SigningKey) bool {
			return k.Domain == s.Domain && k.Selector == s.Selector && k.Fingerprint == s.Fingerprint
		})
		if i < 0 {
			return nil, fmt.Errorf("a node returned the keys %q, but the change feed lists %q",
				keysFingerprint(fetched), feedFingerprint(item))
		}
		keys = append(keys, fetched.Selectors[i])
	}
	return keys, nil
}

// hasKey reports whether the key of s is in its file, undamaged.
func (f *fileWriter) hasKey(root *os.Root, s api.SigningSelector) bool {
	name := f.keyFileName(s.Domain, s.Selector, s.Fingerprint)
	f.keyFilesMu.Lock()
	checksum, fingerprint := f.state.ChecksumByKeyFile[name], f.state.FingerprintByKeyFile[name]
	f.keyFilesMu.Unlock()
	if fingerprint != s.Fingerprint {
		return false
	}
	text, err := f.outputDir.ReadFile(root, name)
	return err == nil && fileChecksum(text) == checksum
}

// keyFileName returns the name of a private key's file, relative to the output directory.
//
// Selectors are reused, and an unknown program may cache keys by path, so it gets a new path for
// each key. OpenDKIM and Exim read the file for each message. For them, replacing it is safer,
// because even an old table then leads to the key that the selector has in DNS.
func (o *outputConfig) keyFileName(domain, selector, fingerprint string) string {
	if o.Format == "pem" {
		selector += "." + fingerprint
	}
	return filepath.Join(keysDir, domain, selector+".pem")
}

// writeKey writes a private key to its file, and records that in the state.
func (f *fileWriter) writeKey(k api.SigningKey) error {
	if !isSafeFileName(k.Domain) || !isSafeFileName(k.Selector) {
		return fmt.Errorf("domain %q or selector %q is not a safe file name", k.Domain, k.Selector)
	}
	if !isSafeFileName(k.Fingerprint) {
		return fmt.Errorf("fingerprint %q is not a safe file name", k.Fingerprint)
	}
	text, err := privateKeyPEM(k)
	if err != nil {
		return err
	}
	name := f.keyFileName(k.Domain, k.Selector, k.Fingerprint)
	if _, err := f.writeIfChanged(name, []byte(text)); err != nil {
		return err
	}
	f.keyFilesMu.Lock()
	defer f.keyFilesMu.Unlock()
	f.state.ChecksumByKeyFile[name] = fileChecksum([]byte(text))
	f.state.FingerprintByKeyFile[name] = k.Fingerprint
	return nil
}

// writeIfChanged replaces a file unless it already has the right contents, mode and owner.
func (f *fileWriter) writeIfChanged(name string, text []byte) (wrote bool, err error) {
	root, err := f.outputDir.Open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	if existing, err := f.outputDir.ReadFile(root, name); err == nil && bytes.Equal(existing, text) {
		return false, nil
	}
	return true, f.outputDir.WriteFile(name, text)
}

// writeTables replaces the tables that have changed. At every step, each line that a table refers
// to exists.
func (f *fileWriter) writeTables(next *outputDirState) (wrote bool, err error) {
	keyPath := func(k api.SigningSelector) string {
		return filepath.Join(f.Dir, f.keyFileName(k.Domain, k.Selector, k.Fingerprint))
	}
	tables := tableFormats[f.Format](feedItemsForTables(next.TableDomains), keyPath)
	root, err := f.outputDir.Open()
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
		if existing, err := root.ReadFile(t.name); err == nil && t.referencedByLaterTable {
			kept = parseTableLines(existing)
		}
		if err := writeTable(t, kept); err != nil {
			return wrote, err
		}
	}
	for _, t := range tables {
		if !t.referencedByLaterTable {
			continue
		}
		// No table refers to the kept lines any more, so drop them.
		if err := writeTable(t, nil); err != nil {
			return wrote, err
		}
	}
	return wrote, nil
}

// reloadMailServer runs the command that makes the mail server reread the tables.
func (f *fileWriter) reloadMailServer(ctx context.Context) error {
	if len(f.ReloadCommand) == 0 {
		return nil
	}
	f.lastPageCausedReload = true
	return f.outputDir.RunStep("reload", func() error {
		ctx, cancel := context.WithTimeout(ctx, mailServerReloadTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, f.ReloadCommand[0], f.ReloadCommand[1:]...)
		// With a pipe instead of a file, Run would also wait for a server that the command starts.
		cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that Cancel reaches a script's children
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("reload_command: %s: %w", strings.Join(f.ReloadCommand, " "), err)
		}
		return nil
	})
}

// saveState deletes obsolete files, writes next to the state file, and makes it the current state.
func (f *fileWriter) saveState(next outputDirState) error {
	if err := f.deleteObsoleteFiles(&next, unusedKeyGracePeriod); err != nil {
		return err
	}
	if err := f.writeState(next); err != nil {
		return err
	}
	f.state, f.stateSavedAt = next, f.now()
	return nil
}

func (f *fileWriter) writeState(s outputDirState) error {
	text, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encoding the state of %s: %w", f.Dir, err)
	}
	if _, err := f.writeIfChanged(stateFile, text); err != nil {
		return fmt.Errorf("writing %s: %w", stateFile, err)
	}
	return nil
}

// fileVerifyInterval is how often the agent checks for damaged files and expired keys. If the lease
// is short, it checks ten times per lease instead.
const fileVerifyInterval = time.Minute

// clone returns a copy of s whose domains may be modified. It shares the checksums and
// fingerprints, because a key stays in its file even if the rest of an update fails.
func (s outputDirState) clone() outputDirState {
	s.TableDomains = maps.Collect(maps.All(s.TableDomains))
	s.DomainsMissingKeys = maps.Collect(maps.All(s.DomainsMissingKeys))
	return s
}

// missingKeyEntry returns the table entry for a domain whose keys are not in the files. It keeps
// the other fields, without which an agent of v0.10.0 would let a parent domain sign.
func missingKeyEntry(item api.FromDomainKeys) lookupTableDomain {
	item.Selectors, item.NoKeyAction = nil, api.NoKeyDeferMail
	return lookupTableDomain{FromDomainKeys: item}
}

// handleFeedError keeps the files safe while the feed cannot be followed. If the token was revoked,
// it makes the mail server defer all mail, and deletes the keys.
func (f *fileWriter) handleFeedError(ctx context.Context, err error) error {
	if !errors.Is(err, errTokenRevoked) {
		return f.handleOffline(ctx)
	}
	root, err := f.outputDir.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Stat(stateFile); err != nil && len(f.state.ChecksumByKeyFile) == 0 || f.keysWithdrawn {
		return ignoreNotExist(err) // no file is the agent's, or the keys are gone already
	}
	f.state = outputDirState{ChecksumByKeyFile: f.state.ChecksumByKeyFile, FingerprintByKeyFile: map[string]string{}}
	// The keys go even if the reload fails.
	err = errors.Join(f.updateTables(ctx, &f.state, true), f.deleteObsoleteFiles(&f.state, 0), f.writeState(f.state))
	f.keysWithdrawn = err == nil
	return err
}

// handleOffline updates the tables while no node confirms them. Expired and damaged keys are removed
// from them, so their mail is deferred.
func (f *fileWriter) handleOffline(ctx context.Context) error {
	next := f.state.clone()
	hasNoFiles := next.LastConfirmedAt.IsZero() && len(next.ChecksumByKeyFile) == 0
	if hasNoFiles || !f.verifyIfDue(&next) {
		return nil
	}
	if err := f.updateTables(ctx, &next, false); err != nil {
		return err
	}
	return f.saveState(next)
}

// leaseLength returns how long the keys in s may sign without confirmation.
func (f *fileWriter) leaseLength(s *outputDirState) time.Duration {
	return min(f.maxAge, time.Duration(s.MaxAgeSeconds)*time.Second)
}

// verifyIfDue checks the files against next if a check is due, and reports whether it was. It marks
// the domains whose keys are damaged or expired as missing.
func (f *fileWriter) verifyIfDue(next *outputDirState) bool {
	now := f.now()
	maxAge := f.leaseLength(next)
	if now.Sub(f.filesVerifiedAt).Abs() < min(fileVerifyInterval, maxAge/10) {
		return false
	}
	f.filesVerifiedAt = now
	damaged := f.domainsWithDamagedKeys(next)
	numExpired := 0
	for from, s := range next.TableDomains {
		if len(s.Selectors) == 0 {
			continue
		}
		confirmedAt := next.LastConfirmedAt
		if !s.SupersededAt.IsZero() {
			confirmedAt = s.SupersededAt
		}
		// Setting the clock back must not extend a key's life.
		expired := now.Sub(confirmedAt).Abs() > maxAge
		if expired {
			numExpired++
		}
		if !expired && !damaged[from] {
			continue
		}
		if _, ok := next.DomainsMissingKeys[from]; !ok {
			next.DomainsMissingKeys[from] = s.FromDomainKeys
		}
		next.TableDomains[from] = missingKeyEntry(s.FromDomainKeys)
	}
	if len(damaged) > 0 {
		f.logger.Warn("key files were modified or deleted: writing them again",
			"directory", f.Dir, "domains", len(damaged))
	}
	if numExpired > 0 {
		f.logger.Error("keys expired because no node confirmed them: their mail is deferred",
			"directory", f.Dir, "domains", numExpired)
	}
	return true
}

// domainsWithDamagedKeys returns the From: domains with a key file that is missing or differs from
// the one that the agent wrote.
func (f *fileWriter) domainsWithDamagedKeys(s *outputDirState) map[string]bool {
	damaged := map[string]bool{}
	root, err := f.outputDir.Open()
	if err != nil {
		return damaged // the next step fails too and reports the error
	}
	defer root.Close()
	for from, entry := range s.TableDomains {
		for _, k := range entry.Selectors {
			name := f.keyFileName(k.Domain, k.Selector, k.Fingerprint)
			text, err := f.outputDir.ReadFile(root, name)
			if err != nil || fileChecksum(text) != s.ChecksumByKeyFile[name] {
				damaged[from] = true
			}
		}
	}
	return damaged
}

// fileChecksum returns a short checksum for detecting damage to a file.
func fileChecksum(text []byte) string {
	sum := sha256.Sum256(text)
	const checksumSize = 8 // in bytes; deliberate collisions are not a concern
	return hex.EncodeToString(sum[:checksumSize])
}

// deleteObsoleteFiles deletes the agent's key files that have been unused for gracePeriod, and
// temporary files that a killed agent left behind.
func (f *fileWriter) deleteObsoleteFiles(next *outputDirState, gracePeriod time.Duration) error {
	used := map[string]bool{}
	for _, from := range next.TableDomains {
		for _, s := range from.Selectors {
			used[f.keyFileName(s.Domain, s.Selector, s.Fingerprint)] = true
		}
	}
	if f.stateSavedAt.IsZero() { // a running agent removes its own
		f.outputDir.RemoveTempFiles()
	}
	var firstErr error // must not keep the other keys on the disk
	unused, now := map[string]time.Time{}, f.now()
	for name := range next.ChecksumByKeyFile {
		if used[name] {
			continue
		}
		since := cmp.Or(next.UnusedSinceByKeyFile[name], now)
		if now.Sub(since).Abs() < gracePeriod {
			unused[name] = since
		} else if err := f.outputDir.Remove(name); ignoreNotExist(err) != nil {
			firstErr = cmp.Or(firstErr, fmt.Errorf("deleting old keys: %w", err))
		} else {
			delete(next.ChecksumByKeyFile, name)
			delete(next.FingerprintByKeyFile, name)
			f.outputDir.RemoveEmptyParents(name)
		}
	}
	next.UnusedSinceByKeyFile = unused
	return firstErr
}

// Export writes the active private keys and OpenDKIM's tables to the empty directory dir, and
// returns the number of domains whose keys it wrote. The cluster does not track the copies.
func Export(ctx context.Context, cfg api.ClientConfig, dir string) (domains int, err error) {
	logger := slog.New(slog.DiscardHandler)
	nodes, err := newFailoverClient(cfg, logger)
	if err != nil {
		return 0, err
	}
	defer nodes.Close()
	f, err := newFileWriter(outputConfig{Format: "opendkim", Dir: dir}, defaultMaxAge, nodes, logger)
	if err != nil {
		return 0, err
	}
	f.acknowledge = func(context.Context, api.Acknowledgment) error { return nil }
	if err := f.syncOnce(ctx); err != nil {
		return 0, err
	}
	if len(f.state.DomainsMissingKeys) > 0 {
		return 0, fmt.Errorf("could not fetch the keys of %s: try again",
			english.Count(len(f.state.DomainsMissingKeys), "domain"))
	}
	written := make(map[string]bool) // one domain may sign for several From: names
	for _, from := range f.state.TableDomains {
		for _, k := range from.Selectors {
			written[k.Domain] = true
		}
	}
	// With its header or its state, an agent would take the export for its own, and delete the keys.
	table, err := os.ReadFile(filepath.Join(dir, "KeyTable"))
	if err == nil {
		err = f.outputDir.WriteFile("KeyTable", bytes.TrimPrefix(table, []byte(tableHeader)))
	}
	return len(written), errors.Join(err, os.Remove(filepath.Join(dir, stateFile)))
}
