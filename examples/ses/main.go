// Ses uploads authd's keys to Amazon SES. See README.md.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/config"
	"go.etcd.io/bbolt"

	"authd/api"
)

const (
	maxPendingTime  = 72 * time.Hour // for which SES may verify a key
	maxListAge      = 60             // in seconds; an older list comes from a node that is cut off
	minBackoff      = time.Minute
	maxBackoff      = time.Hour
	recheckInterval = 24 * time.Hour
	maxWorkTime     = 10 * time.Second // between two reads of the feed
	bucket          = "domains"
)

// A domain is what the database holds about one SES identity. It has no private key.
type domain struct {
	Name         string
	Want         string // fingerprint of the key that should sign, or "" if none may
	WantedAt     time.Time
	Uploaded     string // fingerprint of the key that SES has, or "" if unknown; SES does not tell
	UploadedAt   time.Time
	IsUrgent     bool      // Want replaces a leaked key, which authd revokes within minutes
	PendingSince time.Time // of the first change that SES has not followed, or zero
	NextCheck    time.Time
}

func (d *domain) isPending() bool { return !d.PendingSince.IsZero() }

// A signer makes SES follow authd's feed. It may be killed at any time.
type signer struct {
	name  string
	authd *api.Client
	ses   *account
	db    *bbolt.DB
	log   *slog.Logger

	domains map[string]*domain
	cursor  string // "" if the next read must list all domains
}

func main() {
	name := flag.String("name", "ses", "`name` of this signer in the tag of its identities")
	file := flag.String("db", "ses.db", "database `file`")
	flag.Parse()
	ctx := context.Background()
	nodes := strings.Split(os.Getenv("AUTHD_ADDR"), ",")
	authd, err := api.NewClient(api.ClientConfig{NodeAddresses: nodes, Token: os.Getenv("AUTHD_TOKEN")})
	if err != nil {
		log.Fatalf("AUTHD_ADDR: %v", err)
	}
	awsConfig, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		log.Fatal(err)
	}
	db, err := bbolt.Open(*file, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		log.Fatalf("open %s: %v", *file, err)
	}
	s := &signer{name: *name, authd: authd, ses: newAccount(awsConfig), db: db, log: slog.Default()}
	log.Fatal(s.run(ctx))
}

func (s *signer) run(ctx context.Context) error {
	// If the token was revoked, the loop stops all signing.
	if err := s.load(ctx); err != nil && !api.HasCode(err, api.CodeTokenRevoked) {
		return fmt.Errorf("load domains: %w", err)
	}
	for ctx.Err() == nil {
		feedErr := s.readFeed(ctx)
		if err := s.checkDueDomains(ctx); err != nil {
			return err
		}
		if feedErr != nil {
			s.log.Error("cannot follow authd's feed", "err", feedErr)
			time.Sleep(5 * time.Second)
		}
	}
	return ctx.Err()
}

// load reads the database. If that is empty, it may have been lost, and any identity at SES may
// still sign with a key that the feed no longer lists.
func (s *signer) load(ctx context.Context) error {
	s.domains = map[string]*domain{}
	err := s.db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte(bucket))
		if err != nil {
			return err
		}
		return b.ForEach(func(name, value []byte) error {
			d := new(domain)
			err := json.Unmarshal(value, d)
			s.domains[string(name)] = d
			return err
		})
	})
	if err != nil || len(s.domains) > 0 {
		return err
	}
	names, err := s.ses.listDomains(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		s.domains[name] = &domain{Name: name, WantedAt: time.Now(), PendingSince: time.Now()}
	}
	return s.readFeed(ctx) // until then, all of them seem unwanted
}

func (s *signer) save(domains ...*domain) error {
	if len(domains) == 0 {
		return nil
	}
	return s.db.Update(func(tx *bbolt.Tx) error {
		for _, d := range domains {
			value, err := json.Marshal(d)
			if err == nil {
				err = tx.Bucket([]byte(bucket)).Put([]byte(d.Name), value)
			}
			if err != nil {
				return fmt.Errorf("save %s: %w", d.Name, err)
			}
		}
		return nil
	})
}

// A wantedKey is what the feed says about a domain. The zero value means that no key may sign.
type wantedKey struct {
	fingerprint string
	isEmergency bool
}

// readFeed applies the next batch of changes, or a complete list of the domains.
func (s *signer) readFeed(ctx context.Context) error {
	wait := api.MaxLongPollSeconds
	if s.cursor == "" || len(s.dueDomains()) > 0 {
		wait = 1
	}
	wanted := map[string]wantedKey{}
	for cursor := s.cursor; ; {
		batch, err := s.authd.ListSigningChanges(ctx, cursor, wait)
		switch {
		case api.HasCode(err, api.CodeTokenRevoked): // no key may sign any more
			s.cursor = ""
			return errors.Join(err, s.apply(map[string]wantedKey{}, ""))
		case api.HasCode(err, api.CodeGone):
			s.cursor = ""
			return err
		case err != nil:
			return err
		case s.cursor == "" && batch.Lease.AgeSeconds > maxListAge: // SES may already have newer keys
			return fmt.Errorf("the node's list is %d seconds old: repair the node, or remove it from AUTHD_ADDR",
				batch.Lease.AgeSeconds)
		}
		for _, item := range batch.Items {
			if item.Tenant != "" {
				return errors.New("SES does not know tenants, so the token needs --enforces-from")
			}
			wanted[item.From] = wantedKey{}
			// An identity has one RSA key, and signs only with its own name. An item with the keys
			// of another name gets no identity.
			for _, key := range item.Selectors {
				if key.Algorithm == "rsa" && key.Domain == item.From {
					wanted[item.From] = wantedKey{key.Fingerprint, item.Emergency}
				}
			}
		}
		cursor = batch.NextCursor
		if batch.FullListComplete {
			return s.apply(wanted, cursor)
		}
	}
}

// apply records the wanted key of each domain, and advances the cursor to next.
func (s *signer) apply(wanted map[string]wantedKey, next string) error {
	isFullList := s.cursor == ""
	if isFullList {
		for name := range s.domains {
			if _, isListed := wanted[name]; !isListed {
				wanted[name] = wantedKey{}
			}
		}
	}
	var affected []*domain
	for name, key := range wanted {
		want := key.fingerprint
		if s.domains[name] == nil && want == "" {
			continue
		}
		d := cmp.Or(s.domains[name], &domain{Name: name})
		if d.Want != want && !d.isPending() {
			d.PendingSince = time.Now()
		}
		if d.Want != want || !isFullList { // the bounce host may have changed
			d.NextCheck = time.Now()
		}
		if d.Want != want {
			d.Want = want
			d.WantedAt = time.Now()
		}
		// The feed stops reporting an emergency once the leaked key is revoked.
		d.IsUrgent = (d.IsUrgent || key.isEmergency) && d.Want != d.Uploaded
		s.domains[name] = d
		affected = append(affected, d)
	}
	if err := s.save(affected...); err != nil {
		return err
	}
	s.cursor = next
	return nil
}

// dueDomains returns the domains to check, the most urgent first.
func (s *signer) dueDomains() (due []*domain) {
	for _, d := range s.domains {
		if !d.NextCheck.After(time.Now()) {
			due = append(due, d)
		}
	}
	rank := func(d *domain) int {
		switch {
		case !d.isPending():
			return 4
		case d.Want == "": // must stop signing
			return 0
		case d.IsUrgent:
			return 1
		case d.Uploaded != "" && d.Uploaded != d.Want: // an emergency may have passed unseen
			return 2
		}
		return 3
	}
	slices.SortFunc(due, func(a, b *domain) int { return cmp.Or(rank(a)-rank(b), a.NextCheck.Compare(b.NextCheck)) })
	return due
}

// checkDueDomains works for a limited time. It fails only if the database does.
func (s *signer) checkDueDomains(ctx context.Context) error {
	start := time.Now()
	for _, d := range s.dueDomains() {
		if time.Since(start) > maxWorkTime || ctx.Err() != nil {
			break
		}
		err := s.reconcile(ctx, d)
		delay := min(max(time.Since(d.WantedAt)/4, minBackoff), maxBackoff)
		switch {
		case d.isPending() && time.Since(d.PendingSince) >= maxPendingTime:
			s.log.Error("SES has not followed a change for three days; retrying", "domain", d.Name, "err", err)
		case isRefusal(err):
			s.log.Error("SES refuses the change; retrying", "domain", d.Name, "err", err)
		case d.isPending():
			s.log.Info("waiting for SES", "domain", d.Name, "reason", err)
		case errors.Is(err, errNoReturnPath):
			s.log.Info("waiting for authd", "domain", d.Name, "reason", err)
		case err != nil:
			s.log.Error("domain is not set up at SES; retrying", "domain", d.Name, "err", err)
		default:
			delay = recheckInterval
		}
		d.NextCheck = time.Now().Add(delay)
		if err := s.save(d); err != nil {
			return err
		}
	}
	return nil
}
