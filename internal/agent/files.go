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
type files struct {
	output
	hold   time.Duration // for how long keys stay in the tables while no node names them
	nodes  *keyclient.FailoverClient
	disk   *keyclient.Dir
	logger *slog.Logger
	now    func() time.Time
	// fetch gets the private keys for a From: domain.
	fetch func(ctx context.Context, from string) (api.SigningDocument, error)
	// report tells authd which keys are in use.
	report func(ctx context.Context, in api.KeyUsageReport) error
	state  filesState
	// listing has the domains of a list that is not complete. nil: there is none.
	listing    map[string]api.FromDomainKeys
	saved      time.Time // when the state was last written
	compared   time.Time // when the files were last compared with the state
	reportedAt time.Time // when authd last heard of all keys
	// reloaded says that the mail server had to reload.
	reloaded bool
	// good is when the files last had what the nodes said, in Unix seconds.
	good atomic.Int64
}

// filesState is what the files are made of, without private keys.
type filesState struct {
	// Next is the place in the feed up to which the files are complete.
	Cursor string `json:"next"`
	// LastReply is when a node last said that the keys in From sign.
	LastReply time.Time `json:"last_reply"`
	// Alone says that no node answers. There may be new domains that the agent has not heard of.
	Offline bool `json:"alone,omitempty"`
	// From are the domains in the tables.
	From map[string]signer `json:"from"`
	// Owed are domains whose keys the files do not have. If From has them too, their old keys sign until a node gives
	// the new ones.
	Missing map[string]api.FromDomainKeys `json:"owed,omitempty"`
	// Sums are those of the keys' files.
	Checksums map[string]string `json:"sums"`
	// Unused are files of keys that no table has, with the time when that was first seen.
	UnusedSince map[string]time.Time `json:"unused,omitempty"`
}

// signer is a From: domain in the tables.
type signer struct {
	api.FromDomainKeys
	// HoldSeconds is for how long the pool lets mail servers use the keys after a node last named them.
	HoldSeconds int64 `json:"hold_seconds"`
	// Until is when a node last named these keys, if the nodes name others since. Zero: they name these.
	SupersededAt time.Time `json:"until,omitzero"`
}

const (
	stateName = "state.json"
	keysName  = "keys"
	// linger is for how long a key stays after the tables have no line with it. A mail server may have begun to send a
	// message.
	linger = 15 * time.Minute
	// tidyTime is how often the files are tidied up, and the state is written, while no key changes.
	tidyTime   = 5 * time.Minute
	reloadTime = 30 * time.Second
	// reloadPause is how long the mail server has peace after a reload. Keys are published long before they sign, so none is late.
	reloadPause = 5 * time.Second
	// fetches is how many domains' keys are asked for at a time.
	fetches = 8
)

func newFiles(o output, hold time.Duration, n *keyclient.FailoverClient, logger *slog.Logger) (*files, error) {
	d, err := o.disk()
	if err != nil {
		return nil, err
	}
	fetch := func(ctx context.Context, from string) (api.SigningDocument, error) {
		return n.SigningKeys(ctx, "", from)
	}
	f := &files{output: o, hold: hold, nodes: n, disk: d, logger: logger, now: time.Now, fetch: fetch, report: n.ReportKeyUsage}
	return f, f.open()
}

// open reads what the agent before left.
func (f *files) open() error {
	root, err := f.disk.Open()
	if err != nil {
		return fmt.Errorf("opening %s: %w", f.Dir, err)
	}
	defer root.Close()
	text, err := root.ReadFile(stateName)
	if err == nil {
		err = json.Unmarshal(text, &f.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.logger.Warn("making all files anew", "directory", f.Dir, "error", err)
		f.state = filesState{}
	}
	return nil
}

// takeGathered is take, and then gathers news for a moment if the mail server had to reload. Customers decide how often something changes.
func (f *files) takeGathered(ctx context.Context, part api.SigningChanges) error {
	f.reloaded = false
	err := f.take(ctx, part)
	if f.reloaded {
		select {
		case <-time.After(reloadPause):
		case <-ctx.Done():
		}
	}
	return err
}

// take makes the files say what a part of the feed says. After an error, the same part can be taken again.
func (f *files) take(ctx context.Context, part api.SigningChanges) error {
	if part.First {
		f.listing = map[string]api.FromDomainKeys{}
	}
	changed := map[string]api.FromDomainKeys{}
	for _, item := range part.Items {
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
		if !part.Complete {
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
	next.Cursor, next.LastReply, next.Offline = part.Next, f.now(), false
	due := f.compare(&next)
	for from, item := range next.Missing {
		if _, ok := changed[from]; !ok {
			changed[from] = item
		}
	}
	next.Missing = map[string]api.FromDomainKeys{}
	if len(changed) > 0 || f.listing != nil || due || f.state.Offline { // a mail server needs its tables also if they are empty
		if err := f.change(ctx, &next, changed); err != nil {
			return err
		}
	}
	if err := f.reportSelectors(ctx, next.From, changed); err != nil {
		// The files are good, and authd waits for us no longer than it must.
		f.logger.Warn("telling authd which keys are in use", "error", err)
		f.reportedAt = time.Time{}
	}
	if len(next.Missing) == 0 {
		f.good.Store(f.now().Unix())
	}
	if len(changed) == 0 && f.now().Sub(f.saved) < tidyTime {
		f.state, f.listing = next, nil // if the agent ends now, the next one hears the last news again
		return nil
	}
	if err := f.save(next); err != nil {
		return err
	}
	f.listing = nil
	return nil
}

// change writes keys and tables, and lets the mail server reload.
func (f *files) change(ctx context.Context, next *filesState, changed map[string]api.FromDomainKeys) error {
	got, missing, err := f.writeKeys(ctx, changed, next.Checksums)
	if err != nil {
		return err
	}
	for from, item := range changed {
		switch {
		case missing[from] != nil:
			next.Missing[from] = item
			old := next.From[from]
			if len(old.Selectors) == 0 {
				old = owed(from)
			} else if old.SupersededAt.IsZero() {
				old.SupersededAt = next.LastReply
			}
			next.From[from] = old
			f.logger.Warn("no node gives the keys of a domain", "from", from, "error", missing[from])
		case len(item.Selectors) == 0 && item.NoKey == "":
			delete(next.From, from)
		default:
			next.From[from] = signer{FromDomainKeys: item, HoldSeconds: got[from]}
		}
	}
	return f.refer(ctx, next, len(changed) > 0)
}

// refer makes the tables say what the state says. The mail server reloads if a table said something else, or if it must.
func (f *files) refer(ctx context.Context, next *filesState, must bool) error {
	wrote, err := f.writeTables(next)
	if err != nil || !wrote && !must {
		return err
	}
	return f.reload(ctx)
}

// writeKeys writes the private keys of the domains that changed, and notes the sums of the files. hold is for how many
// seconds a domain's keys are good. missing says why there are none of a domain.
func (f *files) writeKeys(ctx context.Context, changed map[string]api.FromDomainKeys, sums map[string]string) (hold map[string]int64, missing map[string]error, err error) {
	hold, missing = map[string]int64{}, map[string]error{}
	order := slices.Sorted(maps.Keys(changed))
	for some := range slices.Chunk(order, fetches) {
		got, failed := make([]api.SigningDocument, len(some)), make([]error, len(some))
		var all errgroup.Group
		for i, from := range some {
			if len(changed[from].Selectors) > 0 {
				all.Go(func() error {
					got[i], failed[i] = keyclient.FetchMatching(ctx, f.fetch, from, keyclient.FeedFingerprint(changed[from]))
					return nil
				})
			}
		}
		_ = all.Wait() // the errors are in failed
		for i, from := range some {
			if failed[i] != nil {
				missing[from] = failed[i]
				continue
			}
			hold[from] = got[i].CacheSeconds
			for _, k := range got[i].Selectors {
				if sums[keyName(k.Domain, k.Selector)], err = f.writeKey(k); err != nil {
					return nil, nil, fmt.Errorf("writing the key of %s: %w", from, err)
				}
			}
		}
	}
	return hold, missing, ctx.Err()
}

// keyName is the file of a private key.
func keyName(domain, selector string) string {
	return filepath.Join(keysName, domain, selector+".pem")
}

// writeKey gives the sum of the file.
func (f *files) writeKey(k api.SigningKey) (sum string, err error) {
	if !keyclient.IsSafeFileName(k.Domain) || !keyclient.IsSafeFileName(k.Selector) {
		return "", fmt.Errorf("%q and %q cannot be names of files", k.Domain, k.Selector)
	}
	text, err := pemOf(k)
	if err != nil {
		return "", err
	}
	_, err = f.write(keyName(k.Domain, k.Selector), []byte(text))
	return sumOf([]byte(text)), err
}

// write replaces a file that differs.
func (f *files) write(name string, text []byte) (wrote bool, err error) {
	root, err := f.disk.Open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	if have, err := f.disk.ReadFile(root, name); err == nil && bytes.Equal(have, text) {
		return false, nil
	}
	return true, f.disk.WriteFile(name, text)
}

// writeTables replaces the tables that differ. In between, each line that a table refers to is there.
func (f *files) writeTables(next *filesState) (wrote bool, err error) {
	rest := api.NoKeyReject
	if next.Offline {
		rest = api.NoKeyDelay
	}
	tables := formats[f.Format](lines(next.From), rest, func(domain, selector string) string { return filepath.Join(f.Dir, keyName(domain, selector)) })
	root, err := f.disk.Open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	write := func(t table, kept map[string]string) error {
		new, err := f.write(t.name, t.text(kept))
		wrote = wrote || new
		if err != nil {
			return fmt.Errorf("writing table: %w", err)
		}
		return nil
	}
	for _, t := range tables {
		kept := map[string]string{}
		if have, err := root.ReadFile(t.name); err == nil && t.named {
			kept = readLines(have)
		}
		if err := write(t, kept); err != nil {
			return wrote, err
		}
	}
	for _, t := range tables { // now nothing refers to the lines that were kept
		if err := write(t, nil); err != nil {
			return wrote, err
		}
	}
	return wrote, nil
}

// reload runs the command that makes the mail server read the tables.
func (f *files) reload(ctx context.Context) error {
	if len(f.Reload) == 0 {
		return nil
	}
	f.reloaded = true
	return f.disk.RunStep("reload", func() error {
		ctx, cancel := context.WithTimeout(ctx, reloadTime)
		defer cancel()
		output, err := exec.CommandContext(ctx, f.Reload[0], f.Reload[1:]...).CombinedOutput()
		if err != nil {
			const quote = 300
			return fmt.Errorf("reload: %s: %w: %s", strings.Join(f.Reload, " "), err, bytes.TrimSpace(output[:min(len(output), quote)]))
		}
		return nil
	})
}

// reportSelectors reports the keys of the domains that changed, and now and then those of all.
func (f *files) reportSelectors(ctx context.Context, from map[string]signer, changed map[string]api.FromDomainKeys) error {
	all := f.now().Sub(f.reportedAt) >= keyclient.FullReportInterval
	used := map[string]map[string]bool{} // selectors, by the domain that signs
	about := func(name string) {
		for _, state := range []api.FromDomainKeys{f.state.From[name].FromDomainKeys, changed[name], from[name].FromDomainKeys} {
			for _, s := range state.Selectors {
				used[s.Domain] = map[string]bool{}
			}
		}
	}
	for name := range changed {
		about(name)
	}
	for name := range from {
		if all {
			about(name)
		}
	}
	for _, one := range from {
		for _, s := range one.Selectors {
			if used[s.Domain] != nil {
				used[s.Domain][s.Selector] = true
			}
		}
	}
	for some := range slices.Chunk(slices.Sorted(maps.Keys(used)), keyclient.MaxReportItems) {
		var in api.KeyUsageReport
		for _, domain := range some {
			selectors := slices.AppendSeq([]string{}, maps.Keys(used[domain])) // authd refuses null
			slices.Sort(selectors)
			in.Items = append(in.Items, api.DomainKeyUsage{Domain: domain, Selectors: selectors})
		}
		if err := f.report(ctx, in); err != nil {
			return err
		}
	}
	if all {
		f.reportedAt = f.now()
	}
	return nil
}

// save tidies up, and writes the state.
func (f *files) save(next filesState) error {
	if err := f.sweep(&next); err != nil {
		return err
	}
	text, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("encoding the state of %s: %w", f.Dir, err)
	}
	if _, err := f.write(stateName, text); err != nil {
		return fmt.Errorf("writing %s: %w", stateName, err)
	}
	f.state, f.saved = next, f.now()
	return nil
}
