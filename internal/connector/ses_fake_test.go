package connector

import (
	"crypto"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"
)

// records are what DNS answers.
type fakeDNS struct {
	mu    sync.Mutex
	cname map[string]string
	txt   map[string]string
	mx    map[string][]string
}

func newFakeDNS() *fakeDNS {
	return &fakeDNS{cname: map[string]string{}, txt: map[string]string{}, mx: map[string][]string{}}
}

func (d *fakeDNS) set(table map[string]string, name, value string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	table[name] = value
}

// follow resolves aliases.
func (d *fakeDNS) followCNAMEs(name string) string {
	for range 8 {
		next, ok := d.cname[name]
		if !ok {
			break
		}
		name = next
	}
	return name
}

func (d *fakeDNS) lookupTXT(name string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if text, ok := d.txt[d.followCNAMEs(name)]; ok {
		return []string{text}, nil
	}
	return nil, errors.New("no such record: " + name)
}

func (d *fakeDNS) lookupMX(name string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mx[d.followCNAMEs(name)]
}

// sesFake is an account at SES in one region. It keeps the documented rules: one call a second, also for calls that read; the
// last writer wins; a key signs only when its record was found, and until then mail is sent unsigned; the bounce host has
// exactly one MX.
type sesFake struct {
	*testing.T
	dns *fakeDNS

	mu                 sync.Mutex
	region             string
	identities         map[string]*sesIdentity
	lastCallAt         time.Time // the last call that counted
	calls              []string
	numThrottled       int           // calls that came too early
	rateLimited        bool          // other programs make all calls that the account allows
	hidesSelector      bool          // replies do not name the selector
	quota              int           // of identities
	down               bool          // the vendor does not answer
	keyRejection       string        // why it takes no other key for a domain that it has; empty: it takes them
	lossMode           int           // 1: all calls are lost; 2: the next one works, and its reply is lost, as all calls after it
	lookupDelay        time.Duration // how long it takes to look up a record
	givesUp            bool          // at once, whatever the record is
	callLatency        time.Duration // how long it takes to answer a call
	credentialsExpired bool          // the access key
	deniedActions      []string      // rights that it lacks
	sandbox            bool
	suspended          bool
	// before is called before each call about a domain takes effect. It may change the fake.
	beforeCall func()
}

type sesIdentity struct {
	selector     string
	key          *rsa.PrivateKey
	keySetAt     time.Time // when the key came
	found        bool
	recordLostAt time.Time // when SES first missed the record that it had found
	dkimDisabled bool      // somebody switched DKIM off
	easyDKIM     bool      // SES made the key, and the customer has its CNAMEs
	tags         []map[string]string
	mailFrom     string
	mailSince    time.Time
}

func newSESFake(t *testing.T, dns *fakeDNS) *sesFake {
	return &sesFake{T: t, dns: dns, identities: map[string]*sesIdentity{}, region: "eu-central-1", quota: 10_000, lookupDelay: 2 * time.Minute}
}

// with reads or changes the fake.
func (f *sesFake) withLock(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// wantPace fails if a call came too early.
func (f *sesFake) checkNotThrottled() {
	f.Helper()
	f.withLock(func() {
		if f.numThrottled > 0 {
			f.Errorf("%d calls came too early", f.numThrottled)
		}
	})
}

func (f *sesFake) RoundTrip(r *http.Request) (*http.Response, error) {
	scope := "/" + f.region + "/ses/aws4_request, SignedHeaders="
	if a := r.Header.Get("Authorization"); !strings.HasPrefix(a, "AWS4-HMAC-SHA256 Credential=AKID/") || !strings.Contains(a, scope) {
		f.Errorf("a request is not signed for SES: %q", a)
	}
	path, ok := strings.CutPrefix(r.URL.EscapedPath(), "/v2/email/identities")
	isPoll := r.URL.Path == "/v2/email/account" || r.URL.Path == "/v2/email/list-identities"
	if !ok && !isPoll {
		f.Errorf("SES has no path %s", r.URL)
	}
	domain, subresource, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	domain, _ = url.PathUnescape(domain)
	var in map[string]any
	if r.Body != nil && r.Method != http.MethodGet {
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			f.Errorf("%s %s: %v", r.Method, r.URL, err)
		}
	}
	call := strings.TrimSpace(r.Method + " " + subresource)
	time.Sleep(f.callLatency)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.beforeCall != nil && !isPoll {
		f.beforeCall()
	}
	if f.down || f.lossMode == 1 {
		return nil, errDown
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	now := time.Now()
	if now.Sub(f.lastCallAt) < time.Second {
		f.numThrottled++
		f.writeError(w, http.StatusTooManyRequests, "TooManyRequestsException", "Rate exceeded")
		return w.Result(), nil
	}
	if f.rateLimited {
		f.writeError(w, http.StatusTooManyRequests, "TooManyRequestsException", "Rate exceeded")
		return w.Result(), nil
	}
	f.lastCallAt = now
	permission := requiredPermission(r, call)
	if f.credentialsExpired {
		f.writeError(w, http.StatusForbidden, "ExpiredTokenException", "The security token included in the request is expired")
		return w.Result(), nil
	} else if slices.Contains(f.deniedActions, permission) {
		f.writeError(w, http.StatusForbidden, "AccessDeniedException", "User is not authorized to perform: ses:"+permission+" on resource: "+domain)
		return w.Result(), nil
	}
	if isPoll { // they are no entries in calls, because the connector makes them all the time
		f.servePoll(w, r, in)
		return w.Result(), nil
	}
	f.calls = append(f.calls, call)
	id := f.identities[domain]
	switch {
	case call == "POST":
		f.create(w, in)
	case id == nil:
		f.writeError(w, http.StatusNotFound, "NotFoundException", "Email identity "+domain+" does not exist.")
	case call == "GET":
		f.writeIdentity(w, id)
	case call == "PUT dkim/signing":
		if in["SigningAttributesOrigin"] != "EXTERNAL" {
			f.Errorf("the origin of an own key is %v", in["SigningAttributesOrigin"])
		}
		if f.keyRejection != "" {
			f.writeError(w, http.StatusBadRequest, "BadRequestException", f.keyRejection)
			break
		}
		if err := id.setKey(in["SigningAttributes"]); err != nil {
			f.writeError(w, http.StatusBadRequest, "BadRequestException", err.Error())
			break
		}
		_, _ = w.WriteString("{}")
	case call == "PUT mail-from":
		host, _ := in["MailFromDomain"].(string)
		if !strings.HasSuffix(host, "."+domain) {
			f.writeError(w, http.StatusBadRequest, "BadRequestException", "Provided MAIL-FROM domain is not subdomain of the domain of the identity")
			break
		}
		id.mailFrom, id.mailSince = host, now
		_, _ = w.WriteString("{}")
	default:
		f.Errorf("SES has no call %s", call)
	}
	if f.lossMode == 2 {
		f.lossMode = 1
		return nil, errDown
	}
	return w.Result(), nil
}

// rightFor is the right that a call needs.
func requiredPermission(r *http.Request, call string) string {
	switch {
	case r.URL.Path == "/v2/email/account":
		return "GetAccount"
	case r.URL.Path == "/v2/email/list-identities":
		return "ListEmailIdentities"
	case call == "PUT dkim/signing":
		return "PutEmailIdentityDkimSigningAttributes"
	case call == "PUT mail-from":
		return "PutEmailIdentityMailFromAttributes"
	case call == "POST":
		return "CreateEmailIdentity"
	}
	return "GetEmailIdentity"
}

// watched answers what the connector asks about the account and about all identities.
func (f *sesFake) servePoll(w http.ResponseWriter, r *http.Request, in map[string]any) {
	if r.Method == http.MethodGet {
		_ = json.NewEncoder(w).Encode(map[string]any{"ProductionAccessEnabled": !f.sandbox, "SendingEnabled": !f.suspended, "EnforcementStatus": "HEALTHY"})
		return
	}
	names := slices.Sorted(maps.Keys(f.identities))
	token, _ := in["NextToken"].(string)
	skip, _ := strconv.Atoi(token)
	end := min(skip+sesPageSize, len(names))
	page := map[string]any{}
	items := []any{}
	for _, name := range names[skip:end] {
		status, _ := f.status(name, f.identities[name])
		canSend := status == "SUCCESS" || status == "TEMPORARY_FAILURE"
		items = append(items, map[string]any{"IdentityName": name, "IdentityType": "DOMAIN", "SendingEnabled": canSend})
	}
	if page["EmailIdentities"] = items; end < len(names) {
		page["NextToken"] = strconv.Itoa(end)
	}
	_ = json.NewEncoder(w).Encode(page)
}

func (f *sesFake) writeError(w http.ResponseWriter, status int, kind, reason string) {
	w.Header().Set("X-Amzn-ErrorType", kind)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]string{"message": reason})
}

func (f *sesFake) create(w http.ResponseWriter, in map[string]any) {
	name, _ := in["EmailIdentity"].(string)
	id := &sesIdentity{}
	for _, t := range in["Tags"].([]any) {
		item := t.(map[string]any)
		id.tags = append(id.tags, map[string]string{"Key": item["Key"].(string), "Value": item["Value"].(string)})
	}
	if f.identities[name] != nil {
		f.writeError(w, http.StatusBadRequest, "AlreadyExistsException", "Email identity "+name+" already exist.")
	} else if len(f.identities) >= f.quota {
		f.writeError(w, http.StatusBadRequest, "LimitExceededException", "too many identities")
	} else if err := id.setKey(in["DkimSigningAttributes"]); err != nil {
		f.writeError(w, http.StatusBadRequest, "BadRequestException", err.Error())
	} else {
		f.identities[name] = id
		_, _ = w.Write([]byte("{}"))
	}
}

// take checks a key as the documentation describes it.
func (i *sesIdentity) setKey(attributes any) error {
	in, _ := attributes.(map[string]any)
	if _, ok := in["DomainSigningAttributesOrigin"]; ok {
		return errors.New("DomainSigningAttributesOrigin is not for own keys")
	}
	selector, _ := in["DomainSigningSelector"].(string)
	if selector == "" || len(selector) > 63 || strings.Trim(selector, "-") != selector || strings.ContainsAny(selector, "._") {
		return fmt.Errorf("bad selector %q", selector)
	}
	text, _ := in["DomainSigningPrivateKey"].(string)
	der, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return err
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return err
	}
	rsaKey, ok := key.(*rsa.PrivateKey)
	if !ok || rsaKey.N.BitLen() != 1024 && rsaKey.N.BitLen() != 2048 {
		return errors.New("want an RSA key of 1024 or 2048 bits")
	}
	i.selector, i.key, i.keySetAt, i.found, i.easyDKIM, i.recordLostAt = selector, rsaKey, time.Now(), false, false, time.Time{}
	return nil
}

// status is that of the DKIM record. SES looks for 72 hours. If a record vanishes that it had found, SES waits for it for five
// days. After that, only a new key helps.
func (f *sesFake) status(name string, id *sesIdentity) (status, reason string) {
	const searchTimeout, lostRecordTimeout = 72 * time.Hour, 5 * 24 * time.Hour
	if id.easyDKIM {
		return "SUCCESS", ""
	}
	if f.givesUp {
		return "FAILED", "INVALID_VALUE"
	}
	if id.found {
		_, err := f.dns.lookupTXT(id.selector + "._domainkey." + name)
		switch {
		case !id.recordLostAt.IsZero() && time.Since(id.recordLostAt) > lostRecordTimeout:
			return "FAILED", "HOST_NOT_FOUND"
		case err == nil:
			id.recordLostAt = time.Time{}
			return "SUCCESS", ""
		case id.recordLostAt.IsZero():
			id.recordLostAt = time.Now()
		}
		return "TEMPORARY_FAILURE", "HOST_NOT_FOUND"
	}
	age := time.Since(id.keySetAt)
	if age < f.lookupDelay {
		return "PENDING", ""
	}
	texts, err := f.dns.lookupTXT(id.selector + "._domainkey." + name)
	if err != nil {
		reason = "HOST_NOT_FOUND"
	} else if _, p, _ := strings.Cut(texts[0], "p="); p != publicKeyText(id.key) {
		reason = "INVALID_VALUE"
	} else {
		id.found = true
		return "SUCCESS", ""
	}
	if age > searchTimeout {
		return "FAILED", reason
	}
	return "PENDING", reason
}

func (f *sesFake) nameOf(id *sesIdentity) string {
	for name, item := range f.identities {
		if item == id {
			return name
		}
	}
	return ""
}

func (f *sesFake) writeIdentity(w http.ResponseWriter, id *sesIdentity) {
	status, reason := f.status(f.nameOf(id), id)
	dkim := map[string]any{"SigningAttributesOrigin": "EXTERNAL", "SigningEnabled": !id.dkimDisabled, "Status": status, "Tokens": []string{id.selector}}
	if id.easyDKIM {
		dkim["SigningAttributesOrigin"], dkim["Tokens"] = "AWS_SES", []string{"a", "b", "c"}
	} else if f.hidesSelector {
		dkim["Tokens"] = []string{}
	}
	out := map[string]any{"IdentityType": "DOMAIN", "VerifiedForSendingStatus": status != "FAILED", "VerificationStatus": status, "DkimAttributes": dkim, "Tags": id.tags}
	if reason != "" {
		out["VerificationInfo"] = map[string]any{"ErrorType": reason}
	}
	if id.mailFrom != "" {
		state := "PENDING"
		if mx := f.dns.lookupMX(id.mailFrom); slices.Equal(mx, []string{"10 feedback-smtp." + f.region + ".amazonses.com"}) {
			state = "SUCCESS"
		} else if len(mx) > 1 || time.Since(id.mailSince) > 72*time.Hour {
			state = "FAILED"
		}
		out["MailFromAttributes"] = map[string]any{"MailFromDomain": id.mailFrom, "MailFromDomainStatus": state, "BehaviorOnMxFailure": "USE_DEFAULT_VALUE"}
	}
	_ = json.NewEncoder(w).Encode(out)
}

// send sends a message From: a domain, and says with which selector a receiver verifies it; empty: it has no signature.
func (f *sesFake) send(domain string) (selector string) {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	id := f.identities[domain]
	status := ""
	if id != nil {
		status, _ = f.status(domain, id)
	}
	message := "From: a@" + domain + "\r\nTo: b@receiver.example\r\nSubject: hello\r\n\r\nhello\r\n"
	if status != "SUCCESS" {
		return ""
	}
	var signed strings.Builder
	o := &dkim.SignOptions{Domain: domain, Selector: id.selector, Signer: id.key, Hash: crypto.SHA256, HeaderKeys: []string{"From", "To", "Subject"}}
	if err := dkim.Sign(&signed, strings.NewReader(message), o); err != nil {
		f.Fatal(err)
	}
	results, err := dkim.VerifyWithOptions(strings.NewReader(signed.String()), &dkim.VerifyOptions{LookupTXT: f.dns.lookupTXT})
	if err != nil || len(results) != 1 || results[0].Err != nil || results[0].Domain != domain {
		f.Errorf("receivers refuse the signature of %s with %s: %v, %+v", domain, id.selector, err, results)
	}
	return id.selector
}

// publicOf is the p= of a key's record.
func publicKeyText(k *rsa.PrivateKey) string {
	der, err := x509.MarshalPKIXPublicKey(&k.PublicKey)
	if err != nil {
		panic(err)
	}
	return base64.StdEncoding.EncodeToString(der)
}
