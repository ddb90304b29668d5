// Keyfiles follows authd's change feed, and writes the active RSA keys for a mail server that reads
// only files, such as OpenDKIM. The mail server must defer mail that the table has no key for.
//
// README.md says how to run the program, and what happens if it stops.
// docs/reference/signer-protocol.md describes the feed.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/template"
	"time"

	"authd/api"
)

const (
	openDKIMLine = "{{.From}} {{.Domain}}:{{.Selector}}:{{.File}}"

	// These are the files in the directory. The program touches no others.
	tableFile  = "authd-table"
	expiryFile = "authd-expiry"
	keyPrefix  = "authd-key-"

	feedWaitSeconds = 10
	staleAgeSeconds = 60 // a node whose data is older has probably lost its cluster
	retryInterval   = 2 * time.Second
	reloadTimeout   = 30 * time.Second
	reloadPause     = 2 * time.Second // for messages that the mail server still signs by the old table
)

// safeName matches the names that can neither leave the directory nor break a line of the table.
var safeName = regexp.MustCompile(`^\w[\w.-]*$`)

func main() {
	dir := flag.String("dir", "", "absolute path of the `directory` for the keys and the table")
	line := flag.String("line", openDKIMLine, "`template` of a line in the table")
	reload := flag.String("reload", "true", "shell `command` that makes the mail server read the table")
	flag.Parse()
	config := api.ClientConfig{
		NodeAddresses: strings.Split(os.Getenv("AUTHD_ADDR"), ","),
		Token:         os.Getenv("AUTHD_TOKEN"),
		RetryTimeout:  time.Second, // one key must not hold up the others for long
	}
	w, err := newWriter(config, *dir, *line, *reload)
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(w.run(context.Background()))
}

// A row says which key signs the mail from one domain. The flag -line can use its exported fields.
type row struct {
	From, Domain, Selector, File string
	fingerprint                  string
}

// A writer keeps the files in one directory current.
type writer struct {
	config api.ClientConfig
	authd  *api.Client
	dir    string
	line   *template.Template
	reload string

	cursor string
	rows   map[string]row // by From domain, as the feed has them up to cursor
	loaded []byte         // the table that the mail server has, or nil if that is unknown
}

func newWriter(config api.ClientConfig, dir, line, reload string) (*writer, error) {
	if !filepath.IsAbs(dir) {
		return nil, fmt.Errorf("-dir %q is not an absolute path", dir)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return nil, fmt.Errorf("-dir: %w", err)
	}
	if info.Mode()&0o022 != 0 {
		return nil, fmt.Errorf("other users could replace the keys in %s: run chmod 700 %[1]s", dir)
	}
	w := &writer{config: config, dir: dir, reload: reload}
	if w.line, err = template.New("-line").Parse(line + "\n"); err != nil {
		return nil, err
	}
	if w.authd, err = api.NewClient(config); err != nil {
		return nil, fmt.Errorf("AUTHD_ADDR: %w", err)
	}
	return w, nil
}

// run follows the feed until ctx is done or the token is revoked. It withdraws all keys after a
// revocation, and when their lease has ended.
func (w *writer) run(ctx context.Context) error {
	for {
		err := w.applyNextBatch(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			continue
		case api.HasCode(err, api.CodeTokenRevoked):
			return errors.Join(err, w.withdrawKeys())
		case api.HasCode(err, api.CodeGone):
			w.cursor = ""
		case w.hasExpired():
			err = errors.Join(err, errors.New("the keys have no lease, so mail waits"), w.withdrawKeys())
		}
		log.Print(err)
		time.Sleep(retryInterval)
	}
}

// applyNextBatch moves the cursor only when the mail server has loaded the batch. The nodes
// therefore notice if it falls behind.
func (w *writer) applyNextBatch(ctx context.Context) error {
	requestedAt := time.Now()
	batch, err := w.authd.ListSigningChanges(ctx, w.cursor, feedWaitSeconds)
	if err != nil {
		return fmt.Errorf("read the change feed: %w", err)
	}
	lease := batch.Lease
	if lease.AgeSeconds > staleAgeSeconds && len(batch.Items) == 0 || lease.AgeSeconds >= lease.MaxAgeSeconds {
		if err := w.preferNextNode(); err != nil {
			return err
		}
	}
	if lease.AgeSeconds >= lease.MaxAgeSeconds {
		return errors.New("read the change feed: the node's data is too old to sign with")
	}
	if batch.StartsFullList {
		w.rows = map[string]row{}
	}
	for _, item := range batch.Items {
		w.setRow(item)
	}
	ready, err := w.fetchMissingKeys(ctx)
	if err != nil {
		return err
	}
	if batch.FullListComplete {
		if err := w.publish(ready); err != nil {
			return err
		}
		expiry := requestedAt.Add(time.Duration(lease.MaxAgeSeconds-lease.AgeSeconds) * time.Second)
		err := replaceFile(filepath.Join(w.dir, expiryFile), []byte(expiry.Format(time.RFC3339)))
		if err := errors.Join(err, w.deleteKeysExcept(ready)); err != nil {
			return err
		}
	}
	w.cursor = batch.NextCursor
	return nil
}

// preferNextNode leaves a node that answers with old data. The client leaves only those that fail.
func (w *writer) preferNextNode() error {
	nodes := w.config.NodeAddresses
	w.config.NodeAddresses = slices.Concat(nodes[1:], nodes[:1])
	client, err := api.NewClient(w.config)
	if err != nil {
		return err
	}
	w.authd.Close()
	w.authd = client
	return nil
}

// setRow replaces the row of the item's From domain, or deletes it if that has no RSA key.
func (w *writer) setRow(item api.FromDomainKeys) {
	delete(w.rows, item.From)
	for _, key := range item.Selectors {
		// A key of another domain is the platform's own, which does not pass DMARC for the customer.
		if key.Algorithm != "rsa" || key.Domain != item.SigningDomain {
			continue
		}
		names := []string{item.From, key.Domain, key.Selector, key.Fingerprint}
		if slices.ContainsFunc(names, func(name string) bool { return !safeName.MatchString(name) }) {
			log.Printf("mail from %q waits, because its key has an unsafe name: %q", item.From, names)
			return
		}
		// Selectors are reused, so only the fingerprint gives each key a path of its own.
		file := filepath.Join(w.dir, keyPrefix+key.Fingerprint+".pem")
		w.rows[item.From] = row{item.From, key.Domain, key.Selector, file, key.Fingerprint}
	}
}

var errKeyNotDelivered = errors.New("the node did not deliver the private key that the feed names")

// fetchMissingKeys returns the rows whose keys are on the disk. A key that a node does not deliver
// delays only its own mail, until the next call.
func (w *writer) fetchMissingKeys(ctx context.Context) (ready []row, err error) {
	var lastErr error
	for _, from := range slices.Sorted(maps.Keys(w.rows)) {
		err := w.fetchKeyIfMissing(ctx, w.rows[from])
		_, isRefusal := errors.AsType[*api.Problem](err)
		switch {
		case err == nil:
			ready = append(ready, w.rows[from])
		case isRefusal || errors.Is(err, errKeyNotDelivered):
			lastErr = fmt.Errorf("%s: %w", from, err)
		default:
			return nil, fmt.Errorf("fetch the key of %s: %w", from, err)
		}
	}
	if lastErr != nil {
		log.Printf("mail waits for %d of %d keys, such as that of %v", len(w.rows)-len(ready), len(w.rows), lastErr)
	}
	return ready, nil
}

func (w *writer) fetchKeyIfMissing(ctx context.Context, r row) error {
	if _, err := os.Stat(r.File); err == nil {
		return nil
	}
	doc, err := w.authd.GetSigningKeys(ctx, "", r.From)
	if err != nil {
		return err
	}
	for _, key := range doc.Selectors {
		if key.Fingerprint == r.fingerprint && key.PrivateKey != "" {
			return replaceFile(r.File, []byte(key.PrivateKey))
		}
	}
	return errKeyNotDelivered
}

// publish writes the table and has the mail server load it, unless it has the same one already.
func (w *writer) publish(rows []row) error {
	table := bytes.NewBuffer([]byte{})
	for _, r := range rows {
		if err := w.line.Execute(table, r); err != nil {
			return err
		}
	}
	if w.loaded != nil && bytes.Equal(w.loaded, table.Bytes()) {
		return nil
	}
	w.loaded = nil
	if err := replaceFile(filepath.Join(w.dir, tableFile), table.Bytes()); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), reloadTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", w.reload)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("reload the mail server: %w", err)
	}
	w.loaded = table.Bytes()
	log.Printf("the mail server has a new table, with %d From domains", len(rows))
	time.Sleep(reloadPause)
	return nil
}

// hasExpired reports whether the lease of the keys has ended. Its end is on the disk, so that a
// restart neither extends it nor stops mail while the nodes are down.
func (w *writer) hasExpired() bool {
	text, readErr := os.ReadFile(filepath.Join(w.dir, expiryFile))
	expiry, err := time.Parse(time.RFC3339, string(text))
	return readErr != nil || err != nil || time.Now().After(expiry)
}

// withdrawKeys empties the table. It deletes the keys even if the mail server does not reload.
func (w *writer) withdrawKeys() error {
	return errors.Join(w.publish(nil), w.deleteKeysExcept(nil))
}

func (w *writer) deleteKeysExcept(rows []row) error {
	isUsed := map[string]bool{}
	for _, r := range rows {
		isUsed[filepath.Base(r.File)] = true
	}
	entries, err := os.ReadDir(w.dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), keyPrefix) && !isUsed[e.Name()] {
			err = errors.Join(err, os.Remove(filepath.Join(w.dir, e.Name())))
		}
	}
	return err
}

// replaceFile writes a file that only this user can read. The file is either complete or unchanged,
// even after a power failure.
func replaceFile(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".new")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // only exists after an error
	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}
