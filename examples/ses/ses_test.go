package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2/types"
	"go.etcd.io/bbolt"

	"authd/api"
)

// A world plays authd and SES in simulated time. A key is a number, which is also its fingerprint
// and its private part. All keys share one selector, so that a selector proves nothing.
type world struct {
	*testing.T
	dbFile string
	stop   func()
	log    bytes.Buffer

	mu         sync.Mutex // guards the fields below; the test holds it except in wait and stop
	changes    []change   // a cursor is a length of this list
	ageSeconds int64      // of the feed's data
	feedError  string     // the code with which authd refuses cursors
	emergency  string     // the domain whose items report an emergency
	lags       bool       // authd delivers an old key
	omitsHosts bool       // authd names no return path
	identities map[string]*fakeIdentity
	sesFault   string // "down", "loses replies", "refuses keys" or "refuses hosts"
	brokenDNS  string // SES finds no new record of this domain
	lastCall   time.Time
}

type change struct{ domain, key string }

// A fakeIdentity assumes the worst: the old key signs until the new one is verified, and the status
// stays that of the old key for two minutes.
type fakeIdentity struct {
	tags                  []types.Tag
	key, verifiedKey      string
	status, mailFrom      string
	enabled, hasWrongHost bool
	uploadedAt            time.Time
	uploads               int
}

// runWorld runs test once SES signs for a.example with key 1.
func runWorld(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, dbFile: filepath.Join(t.TempDir(), "db"), identities: map[string]*fakeIdentity{}}
		w.mu.Lock()
		w.setKey("a.example", "1")
		w.start()
		defer func() { w.stop() }()
		w.wait(time.Hour)
		w.want("a.example", "1")
		test(w)
	})
}

func (w *world) start() {
	db, err := bbolt.Open(w.dbFile, 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		w.Fatal(err)
	}
	authd, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"http://authd.test"}, Transport: w})
	if err != nil {
		w.Fatal(err)
	}
	ses := newAccount(aws.Config{Region: "eu-central-1", HTTPClient: w})
	s := &signer{name: "ses", authd: authd, ses: ses, db: db, log: slog.New(slog.NewTextHandler(&w.log, nil))}
	ctx, cancel := context.WithCancel(w.Context())
	done := make(chan error)
	go func() { done <- s.run(ctx) }()
	w.stop = sync.OnceFunc(func() {
		cancel()
		w.mu.Unlock()
		if err := <-done; !errors.Is(err, context.Canceled) {
			w.Errorf("run = %v, want it to continue", err)
		}
		w.mu.Lock()
		db.Close()
	})
}

func (w *world) wait(d time.Duration) {
	w.mu.Unlock()
	synctest.Sleep(d)
	w.mu.Lock()
}

func (w *world) setKey(domain, key string) { w.changes = append(w.changes, change{domain, key}) }

// want checks the key with which SES signs for a domain.
func (w *world) want(domain, key string) {
	w.Helper()
	got := ""
	if id := w.identities[domain]; id != nil && id.enabled {
		got = id.verifiedKey
	}
	if got != key {
		w.Fatalf("%s signs with %q, want %q\n%s", domain, got, key, &w.log)
	}
}

func reply(status int, body any) (*http.Response, error) {
	r := httptest.NewRecorder()
	r.WriteHeader(status)
	err := json.NewEncoder(r).Encode(body)
	return r.Result(), err
}

type object = map[string]any

// RoundTrip is authd's API.
func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	wait, _ := strconv.Atoi(r.URL.Query().Get("wait"))
	time.Sleep(time.Duration(wait) * time.Second)
	w.mu.Lock()
	defer w.mu.Unlock()
	after, _ := strconv.Atoi(r.URL.Query().Get("after"))
	if w.feedError == api.CodeTokenRevoked || w.feedError != "" && after > 0 {
		return reply(400, api.Problem{Code: w.feedError, Detail: "refused"})
	}
	keys := map[string]string{}
	for _, c := range w.changes[after:] {
		keys[c.domain] = c.key
	}
	switch name := path.Base(r.URL.Path); name {
	case "changes":
		out := api.SigningChanges{NextCursor: strconv.Itoa(len(w.changes)), FullListComplete: true}
		out.Lease.AgeSeconds = w.ageSeconds
		for domain, key := range keys {
			selectors := []api.SigningSelector{
				{Domain: domain, Algorithm: "rsa", Fingerprint: key},
				{Domain: domain, Algorithm: "ed25519", Fingerprint: "other"},
				{Domain: "cosigner.example", Algorithm: "rsa", Fingerprint: "other"},
			}
			if key != "" {
				item := api.FromDomainKeys{From: domain, Selectors: selectors, Emergency: domain == w.emergency}
				out.Items = append(out.Items, item)
			} else if after > 0 {
				out.Items = append(out.Items, api.FromDomainKeys{From: domain})
			}
		}
		return reply(200, out)
	default:
		if w.lags {
			keys[name] = "0"
		}
		private := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte(keys[name])})
		key := object{"domain": name, "selector": "s1", "fingerprint": keys[name], "key": string(private)}
		doc := object{"selectors": []object{key}}
		if !w.omitsHosts {
			doc["return_path_domain"] = "bounce." + name
		}
		return reply(200, object{"data": doc})
	}
}

// Do is SES's API. It fails the test if a request breaks one of SES's rules.
func (w *world) Do(r *http.Request) (*http.Response, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.lastCall) < time.Second {
		w.Errorf("%s exceeds the quota", r.URL)
	}
	w.lastCall = time.Now()
	type attributes struct{ DomainSigningSelector, DomainSigningPrivateKey string }
	var in struct {
		EmailIdentity, SigningAttributesOrigin   string
		MailFromDomain, BehaviorOnMxFailure      string
		DkimSigningAttributes, SigningAttributes attributes
		Tags                                     []types.Tag
		SigningEnabled                           bool
		PageSize                                 int
	}
	if r.Method != "GET" {
		decoder := json.NewDecoder(r.Body)
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&in); err != nil {
			w.Errorf("%s: %v", r.URL, err)
		}
	}
	name, resource, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v2/email/identities/"), "/")
	id := w.identities[name]
	upload := func(a attributes) {
		key, err := base64.StdEncoding.DecodeString(a.DomainSigningPrivateKey)
		if err != nil || a.DomainSigningSelector != "s1" {
			w.Errorf("upload of %+v, want a selector and plain base64", a)
		}
		id.key = string(key)
		id.uploadedAt = time.Now()
		id.uploads++
		if id.status != "SUCCESS" {
			id.status = "PENDING"
		}
	}
	switch {
	case w.sesFault == "down":
		return reply(500, object{"code": "InternalFailure"})
	case in.EmailIdentity != "" && w.identities[in.EmailIdentity] != nil:
		return reply(400, object{"code": "AlreadyExistsException"})
	case in.EmailIdentity != "":
		id = &fakeIdentity{tags: in.Tags, enabled: true}
		w.identities[in.EmailIdentity] = id
		upload(in.DkimSigningAttributes)
	case name == "":
		var list []object
		for name := range w.identities {
			list = append(list, object{"IdentityName": name, "IdentityType": "DOMAIN"})
		}
		return reply(200, object{"EmailIdentities": list})
	case id == nil:
		return reply(404, object{"code": "NotFoundException"})
	case r.Method == "GET":
		return reply(200, id.describe(name != w.brokenDNS))
	case len(id.tags) == 0 || *id.tags[0].Value != "ses":
		w.Errorf("%s %s changes a foreign identity", r.Method, r.URL)
	case resource == "dkim":
		id.enabled = in.SigningEnabled
	case resource == "dkim/signing" && w.sesFault == "refuses keys",
		resource == "mail-from" && w.sesFault == "refuses hosts":
		return reply(400, object{"code": "BadRequestException"})
	case resource == "dkim/signing" && in.SigningAttributesOrigin == "EXTERNAL":
		upload(in.SigningAttributes)
	case resource == "mail-from" && (in.MailFromDomain == "" || strings.HasSuffix(in.MailFromDomain, "."+name)):
		id.mailFrom = in.MailFromDomain
		id.hasWrongHost = false
	default:
		w.Errorf("invalid request %s %s: %+v", r.Method, r.URL, in)
	}
	if w.sesFault == "loses replies" {
		return nil, errors.New("connection lost")
	}
	return reply(200, object{})
}

func (id *fakeIdentity) describe(isInDNS bool) object {
	switch age := time.Since(id.uploadedAt); {
	case age < 2*time.Minute || id.status == "FAILED":
	case age > 10*time.Minute && isInDNS:
		id.status = "SUCCESS"
		id.verifiedKey = id.key
	case age > 72*time.Hour:
		id.status = "FAILED"
	default:
		id.status = "PENDING"
	}
	mailFrom := object{"MailFromDomain": id.mailFrom}
	if id.hasWrongHost {
		mailFrom["MailFromDomainStatus"] = "FAILED"
	}
	dkim := object{"SigningEnabled": id.enabled, "Status": id.status, "SigningAttributesOrigin": "EXTERNAL"}
	return object{
		"Tags":                     id.tags,
		"VerifiedForSendingStatus": id.verifiedKey != "",
		"DkimAttributes":           dkim,
		"MailFromAttributes":       mailFrom,
	}
}

func TestUploadsOnlyTheFeedsKeyAndOnlyOnce(t *testing.T) {
	runWorld(t, func(w *world) {
		w.lags = true
		w.setKey("a.example", "2")
		w.wait(time.Minute)
		w.lags = false
		w.wait(9 * time.Minute)
		w.want("a.example", "1")
		w.brokenDNS = "b.example"
		w.setKey("b.example", "1")
		w.wait(time.Minute)
		w.stop()
		w.start()
		w.wait(time.Hour)
		w.want("a.example", "2")
		if got := w.identities["a.example"].uploads; got != 2 {
			w.Errorf("%d uploads, want one for each of 2 keys", got)
		}
	})
}

func TestReturnPathAfterPoolMove(t *testing.T) {
	runWorld(t, func(w *world) {
		wantMailFrom := func(domain, want string) {
			w.Helper()
			if got := w.identities[domain].mailFrom; got != want {
				w.Errorf("MAIL FROM domain of %s = %q, want %q", domain, got, want)
			}
		}
		w.omitsHosts = true
		w.setKey("a.example", "2") // from another pool that SES serves
		w.setKey("b.example", "1") // from other mail servers
		w.wait(time.Hour)
		w.want("b.example", "1")
		wantMailFrom("a.example", "bounce.a.example")
		wantMailFrom("b.example", "")
		w.omitsHosts = false
		w.wait(maxBackoff)
		wantMailFrom("b.example", "bounce.b.example")
	})
}

func TestStuckKeyIsReportedAfterThreeDays(t *testing.T) {
	for _, fault := range []string{"", "refuses keys", "down"} {
		runWorld(t, func(w *world) {
			stopAndWantReport := func(want bool) {
				w.Helper()
				w.stop()
				if got := strings.Contains(w.log.String(), `level=ERROR msg="SES has not followed`); got != want {
					w.Errorf("fault %q: log has a report = %t, want %t:\n%s", fault, got, want, &w.log)
				}
			}
			w.sesFault = fault
			w.brokenDNS = "a.example"
			w.setKey("a.example", "2")
			w.wait(time.Hour)
			w.stop()
			w.wait(69 * time.Hour)
			w.setKey("a.example", "3") // neither this nor a restart delays the report
			w.start()
			w.wait(2*time.Hour - 2*time.Minute)
			stopAndWantReport(false)
			w.start()
			w.wait(maxBackoff)
			stopAndWantReport(true)
			w.sesFault = ""
			w.wait(80 * time.Hour) // SES gives up
			w.start()
			w.wait(time.Minute)
			w.want("a.example", "1") // which is still in DNS
			w.brokenDNS = ""
			w.wait(3 * time.Hour)
			w.want("a.example", "3")
		})
	}
}

func TestRefusalIsReportedAtOnce(t *testing.T) {
	for fault, want := range map[string]bool{"": false, "down": false, "refuses keys": true} {
		runWorld(t, func(w *world) {
			w.sesFault = fault
			w.setKey("a.example", "2")
			w.wait(2 * time.Minute)
			w.stop()
			if got := strings.Contains(w.log.String(), "level=ERROR"); got != want {
				w.Errorf("fault %q: log has an error = %t, want %t:\n%s", fault, got, want, &w.log)
			}
		})
	}
}

func TestOldListIsIgnored(t *testing.T) {
	runWorld(t, func(w *world) {
		w.setKey("a.example", "2")
		w.setKey("b.example", "1")
		w.wait(time.Hour)
		w.stop()
		w.changes, w.ageSeconds = w.changes[:1], 3600 // the node was cut off before both changes
		w.start()
		w.wait(time.Hour)
		w.want("a.example", "2")
		w.want("b.example", "1")
	})
}

func TestEmergencyOvertakesUploads(t *testing.T) {
	runWorld(t, func(w *world) {
		w.emergency = "a.example"
		for _, key := range []string{"2", "3"} { // the others' first keys, and their planned rotation
			for i := range 60 {
				w.setKey(fmt.Sprintf("%d.example", i), key)
			}
			w.wait(time.Minute)
			w.setKey("a.example", key)
			w.wait(2 * maxWorkTime)
			if got := w.identities["a.example"].key; got != key {
				w.Errorf("uploaded key = %s, want %s", got, key)
			}
			w.wait(time.Hour)
		}
	})
}

func TestSuspensionOvertakesUploads(t *testing.T) {
	runWorld(t, func(w *world) {
		for i := range 60 {
			w.setKey(fmt.Sprintf("%d.example", i), "1")
		}
		w.wait(30 * time.Second)
		w.setKey("a.example", "")
		w.wait(20 * time.Second)
		w.want("a.example", "")
		id := w.identities["a.example"]
		if id.mailFrom != "" {
			w.Errorf("MAIL FROM domain during the suspension = %q, want none", id.mailFrom)
		}
		w.setKey("a.example", "1")
		w.wait(time.Hour)
		w.want("a.example", "1")
		if id.mailFrom != "bounce.a.example" {
			w.Errorf("MAIL FROM domain = %q, want bounce.a.example", id.mailFrom)
		}
	})
}

func TestForeignIdentitiesAreLeftAlone(t *testing.T) {
	for _, tags := range [][]types.Tag{nil, {{Key: new(ownerTag), Value: new("other")}}} {
		runWorld(t, func(w *world) {
			w.identities["a.example"] = &fakeIdentity{tags: tags, key: "theirs", enabled: true}
			for _, key := range []string{"2", ""} {
				w.setKey("a.example", key)
				w.wait(time.Minute)
				w.want("a.example", "theirs")
			}
		})
	}
}

func TestLostReplies(t *testing.T) {
	runWorld(t, func(w *world) {
		w.sesFault = "loses replies"
		w.setKey("a.example", "2")
		w.setKey("b.example", "1")
		w.wait(5 * time.Minute)
		w.setKey("a.example", "1") // as after a restore
		w.wait(time.Minute)
		w.sesFault = ""
		w.wait(time.Hour)
		w.want("a.example", "1")
		w.want("b.example", "1")
		if got := w.identities["a.example"].key; got != "1" {
			w.Errorf("last uploaded key = %s, want 1", got)
		}
	})
}

func TestChangesAtSESAreRepaired(t *testing.T) {
	runWorld(t, func(w *world) {
		w.identities["a.example"].hasWrongHost = true
		w.wait(recheckInterval)
		if w.identities["a.example"].hasWrongHost {
			w.Error("a failed MAIL FROM domain was not set again")
		}
		clear(w.identities)
		w.wait(recheckInterval + 2*time.Hour)
		w.want("a.example", "1")
	})
}

func TestTokenRevokedWhileStopped(t *testing.T) {
	for _, suffix := range []string{"", ".new"} { // the database is kept, or lost
		runWorld(t, func(w *world) {
			w.stop()
			w.dbFile += suffix
			w.feedError = api.CodeTokenRevoked
			w.start()
			w.wait(time.Minute)
			w.want("a.example", "")
		})
	}
}

func TestFailedSuspensionIsRetriedSoon(t *testing.T) {
	for _, fault := range []string{"down", "refuses hosts"} {
		runWorld(t, func(w *world) {
			w.brokenDNS = "a.example"
			w.setKey("a.example", "2")
			w.wait(5 * time.Hour) // the backoff reaches its maximum
			w.sesFault = fault
			w.setKey("a.example", "")
			w.wait(2 * time.Minute)
			w.sesFault = ""
			w.wait(3 * time.Minute)
			w.want("a.example", "")
			if got := w.identities["a.example"].mailFrom; got != "" {
				w.Errorf("MAIL FROM domain = %q, want none", got)
			}
		})
	}
}

func TestUnlistedDomainsStopSigning(t *testing.T) {
	for _, code := range []string{api.CodeGone, api.CodeTokenRevoked} {
		runWorld(t, func(w *world) {
			w.feedError = code
			w.setKey("a.example", "")
			w.wait(time.Minute)
			w.want("a.example", "")
		})
	}
	runWorld(t, func(w *world) {
		w.stop()
		w.dbFile += ".new"
		w.setKey("a.example", "")
		w.start()
		w.wait(time.Minute)
		w.want("a.example", "")
	})
}
