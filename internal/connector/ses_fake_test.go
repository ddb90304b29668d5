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

// fakeDNS holds the DNS records of a test.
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

// followCNAMEs returns the name at the end of the CNAME chain that starts at name.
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

// An sesFake simulates an SES account in one region. It follows the documented rules: it allows one
// call per second, including reads; the last write wins; a key signs only once its record has been
// found, and mail is unsigned until then; and the bounce host must have exactly one MX record.
type sesFake struct {
	*testing.T
	dns *fakeDNS

	mu                      sync.Mutex
	region                  string
	identities              map[string]*sesIdentity
	lastCallAt              time.Time // time of the last call that was not throttled
	calls                   []string
	numThrottled            int    // calls that came too soon after the previous one
	rateLimited             bool   // other programs use up the account's rate limit
	hidesSelector           bool   // replies omit the selector
	maxIdentities           int    // maximum number of identities
	down                    bool   // the vendor does not answer
	keyRejectionText        string // if set, the error for a new key on an existing identity
	connectionLossMode      lossMode
	firstDNSLookupDelay     time.Duration // time until SES first looks up a new key's record
	failsVerificationAtOnce bool          // verification fails at once, regardless of the record
	callLatency             time.Duration // time to answer a call
	credentialsExpired      bool
	deniedActions           []string // permissions that the access key lacks
	sandbox                 bool
	suspended               bool
	// beforeCall is called before each call about a domain takes effect. It may modify the fake.
	beforeCall func()
}

type sesIdentity struct {
	selector       string
	key            *rsa.PrivateKey
	keySetAt       time.Time
	keyRecordFound bool
	recordLostAt   time.Time // when a verified record was first found missing
	dkimDisabled   bool      // a user turned DKIM off
	easyDKIM       bool      // SES generated the key, and the customer has its CNAMEs
	tags           []map[string]string
	mailFrom       string
	mailFromSetAt  time.Time
}

func newSESFake(t *testing.T, dns *fakeDNS) *sesFake {
	return &sesFake{T: t, dns: dns, identities: map[string]*sesIdentity{}, region: "eu-central-1", maxIdentities: 10_000, firstDNSLookupDelay: 2 * time.Minute}
}

// withLock runs fn with the fake locked, so that fn may read or modify it.
func (f *sesFake) withLock(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// checkNotThrottled fails the test if any call exceeded the rate limit.
func (f *sesFake) checkNotThrottled() {
	f.Helper()
	f.withLock(func() {
		if f.numThrottled > 0 {
			f.Errorf("%d calls exceeded the rate limit, want 0", f.numThrottled)
		}
	})
}

func (f *sesFake) RoundTrip(r *http.Request) (*http.Response, error) {
	scope := "/" + f.region + "/ses/aws4_request, SignedHeaders="
	if a := r.Header.Get("Authorization"); !strings.HasPrefix(a, "AWS4-HMAC-SHA256 Credential=AKID/") || !strings.Contains(a, scope) {
		f.Errorf("Authorization = %q, want a signature for SES in this region", a)
	}
	path, ok := strings.CutPrefix(r.URL.EscapedPath(), "/v2/email/identities")
	isPoll := r.URL.Path == "/v2/email/account" || r.URL.Path == "/v2/email/list-identities"
	if !ok && !isPoll {
		f.Errorf("request for unknown SES path %s", r.URL)
	}
	domain, subresource, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	domain, _ = url.PathUnescape(domain)
	var in map[string]any
	if r.Body != nil && r.Method != http.MethodGet {
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			f.Errorf("%s %s: decoding body: %v", r.Method, r.URL, err)
		}
	}
	call := strings.TrimSpace(r.Method + " " + subresource)
	time.Sleep(f.callLatency)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.beforeCall != nil && !isPoll {
		f.beforeCall()
	}
	if f.down || f.connectionLossMode == loseAllCalls {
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
	if isPoll {
		// Polls are not recorded in calls, because the connector makes them all the time.
		f.serveAccountOrList(w, r, in)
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
			f.Errorf("SigningAttributesOrigin = %v, want EXTERNAL", in["SigningAttributesOrigin"])
		}
		if f.keyRejectionText != "" {
			f.writeError(w, http.StatusBadRequest, "BadRequestException", f.keyRejectionText)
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
		id.mailFrom, id.mailFromSetAt = host, now
		_, _ = w.WriteString("{}")
	default:
		f.Errorf("unknown SES call %s", call)
	}
	if f.connectionLossMode == loseNextReply {
		f.connectionLossMode = loseAllCalls
		return nil, errDown
	}
	return w.Result(), nil
}

// requiredPermission returns the IAM action that a call needs.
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

// serveAccountOrList answers a request for the account's status or for the list of identities.
func (f *sesFake) serveAccountOrList(w http.ResponseWriter, r *http.Request, in map[string]any) {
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
		status, _ := f.dkimStatus(name, f.identities[name])
		canSend := status == "SUCCESS" || status == "TEMPORARY_FAILURE"
		items = append(items, map[string]any{"IdentityName": name, "IdentityType": "DOMAIN", "SendingEnabled": canSend})
	}
	page["EmailIdentities"] = items
	if end < len(names) {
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
	} else if len(f.identities) >= f.maxIdentities {
		f.writeError(w, http.StatusBadRequest, "LimitExceededException", "too many identities")
	} else if err := id.setKey(in["DkimSigningAttributes"]); err != nil {
		f.writeError(w, http.StatusBadRequest, "BadRequestException", err.Error())
	} else {
		f.identities[name] = id
		_, _ = w.Write([]byte("{}"))
	}
}

// setKey validates a key as the documentation describes, and installs it.
func (i *sesIdentity) setKey(attributes any) error {
	in, _ := attributes.(map[string]any)
	if _, ok := in["DomainSigningAttributesOrigin"]; ok {
		return errors.New("DomainSigningAttributesOrigin is not allowed for imported keys")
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
	i.selector = selector
	i.key = rsaKey
	i.keySetAt = time.Now()
	i.keyRecordFound = false
	i.easyDKIM = false
	i.recordLostAt = time.Time{}
	return nil
}

// dkimStatus returns the DKIM verification status of an identity and its error type. SES looks for
// a new record for 72 hours, and waits five days for a verified record that has disappeared. After
// that, only installing a key restarts verification.
func (f *sesFake) dkimStatus(name string, id *sesIdentity) (status, reason string) {
	const searchTimeout, lostRecordTimeout = 72 * time.Hour, 5 * 24 * time.Hour
	if id.easyDKIM {
		return "SUCCESS", ""
	}
	if f.failsVerificationAtOnce {
		return "FAILED", "INVALID_VALUE"
	}
	if id.keyRecordFound {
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
	if age < f.firstDNSLookupDelay {
		return "PENDING", ""
	}
	texts, err := f.dns.lookupTXT(id.selector + "._domainkey." + name)
	if err != nil {
		reason = "HOST_NOT_FOUND"
	} else if _, p, _ := strings.Cut(texts[0], "p="); p != publicKeyText(id.key) {
		reason = "INVALID_VALUE"
	} else {
		id.keyRecordFound = true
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
	status, reason := f.dkimStatus(f.nameOf(id), id)
	dkim := map[string]any{"SigningAttributesOrigin": "EXTERNAL", "SigningEnabled": !id.dkimDisabled, "Status": status, "Tokens": []string{id.selector}}
	if id.easyDKIM {
		dkim["SigningAttributesOrigin"] = "AWS_SES"
		dkim["Tokens"] = []string{"a", "b", "c"}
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
		} else if len(mx) > 1 || time.Since(id.mailFromSetAt) > 72*time.Hour {
			state = "FAILED"
		}
		out["MailFromAttributes"] = map[string]any{"MailFromDomain": id.mailFrom, "MailFromDomainStatus": state, "BehaviorOnMxFailure": "USE_DEFAULT_VALUE"}
	}
	_ = json.NewEncoder(w).Encode(out)
}

// signAndVerifyMail signs a message from domain as SES would, and checks that it verifies. It
// returns the selector, or "" if the message is unsigned.
func (f *sesFake) signAndVerifyMail(domain string) (selector string) {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	id := f.identities[domain]
	status := ""
	if id != nil {
		status, _ = f.dkimStatus(domain, id)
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
		f.Errorf("verifying the signature of %s with %s: %v, %+v; want one valid signature", domain, id.selector, err, results)
	}
	return id.selector
}

// publicKeyText returns the p= value of a key's record.
func publicKeyText(k *rsa.PrivateKey) string {
	der, err := x509.MarshalPKIXPublicKey(&k.PublicKey)
	if err != nil {
		panic(err)
	}
	return base64.StdEncoding.EncodeToString(der)
}

// A lossMode is the way in which a fake vendor simulates a broken connection.
type lossMode int

const (
	loseNothing lossMode = iota
	loseAllCalls
	loseNextReply // the next call takes effect but its reply is lost; then loseAllCalls applies
)
