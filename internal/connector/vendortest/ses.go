package vendortest

import (
	"bytes"
	"cmp"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// SES is a fake Amazon SES account. It signs with one key per identity, which the platform
// supplies. It follows the same rules as testdata/ses/ses.py, and can also send mail. It queries
// DNS only while handling a request or a message.
//
// It is based on the API model of Amazon SES v2, and the pages "Bring your own DKIM" and "Quotas"
// of its guide.
type SES struct {
	Service

	MinRequestInterval time.Duration // Amazon allows one request per second
	DNSCheckInterval   time.Duration // the real interval is not documented

	accessKeyID, secretAccessKey, region string
	lookupTXT                            LookupFunc
	identities                           map[string]*sesIdentity
	lastRequestAt                        time.Time // time of the last request that was not throttled
}

type sesIdentity struct {
	tags            []sesTag
	mailFrom        map[string]any
	key             *dkimKey // nil for Easy DKIM, whose records the platform does not have
	status          string
	verified        bool
	unverifiedSince time.Time // when the key was set or its record disappeared
	nextDNSCheckAt  time.Time // when SES next queries DNS
}

// sesVerificationTimeout is how long SES waits for a key's record. It is not documented whether
// that also applies when the record of an imported key disappears.
const sesVerificationTimeout = 72 * time.Hour

// NewSES returns an account without identities in the given region.
func NewSES(keyID, secret, region string, txt LookupFunc) *SES {
	return &SES{
		Service: newService(), MinRequestInterval: time.Second, DNSCheckInterval: 30 * time.Second,
		accessKeyID: keyID, secretAccessKey: secret, region: region, lookupTXT: txt, identities: map[string]*sesIdentity{},
	}
}

// ServeHTTP implements [http.Handler].
func (s *SES) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.serve(w, r, s.handle) }

// Send implements [Vendor]. While SES waits for a key's record, it sends without the domain's
// signature. That is not documented for a switch between two imported keys.
func (s *SES) Send(from string, message []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	domain := strings.ToLower(from)
	for s.identities[domain] == nil && domain != "" {
		_, domain, _ = strings.Cut(domain, ".") // an identity covers its subdomains
	}
	id := s.identities[domain]
	if id != nil {
		s.checkKeyRecord(domain, id)
	}
	if s.faults.AccountClosed || id == nil || !id.verified {
		return nil, fmt.Errorf("ses: MessageRejected: the identity is not verified: %s", from)
	}
	if id.status != "SUCCESS" {
		return message, nil
	}
	return id.key.sign(domain, message)
}

func (s *SES) handle(r *http.Request, faults Faults) reply {
	body, err := io.ReadAll(r.Body)
	tooSoon := s.Now().Sub(s.lastRequestAt) < s.MinRequestInterval
	switch {
	case faults.Down:
		return sesError(http.StatusInternalServerError, "InternalFailure", "An internal error occurred.")
	case err != nil || !s.hasValidAWSSignature(r, body):
		return sesError(http.StatusForbidden, "InvalidSignatureException", "The request signature does not match.")
	case faults.AccountClosed:
		return sesError(http.StatusForbidden, "UnrecognizedClientException", "The security token included in the request is invalid.")
	case faults.RateLimited || tooSoon:
		return sesError(http.StatusTooManyRequests, "TooManyRequestsException", "Too many requests have been made to the operation.")
	}
	s.lastRequestAt = s.Now()
	request, names := routePattern(r, 3)
	switch request {
	case "GET /v2/email/account":
		return sesOK(map[string]any{"SendingEnabled": true, "ProductionAccessEnabled": true, "EnforcementStatus": "HEALTHY"})
	case "GET /v2/email/identities":
		// Older clients use this route.
		size, err := strconv.Atoi(cmp.Or(r.URL.Query().Get("PageSize"), "0"))
		if err != nil {
			return sesBadRequest
		}
		return s.listIdentities(size, r.URL.Query().Get("NextToken"))
	case "POST /v2/email/list-identities":
		var in struct {
			PageSize  int
			NextToken string
		}
		if !decodeStrict(body, &in) {
			return sesBadRequest
		}
		return s.listIdentities(in.PageSize, in.NextToken)
	case "POST /v2/email/identities":
		return s.createIdentity(body)
	case "POST /v2/email/tags":
		return s.tagResource(body)
	}
	if len(names) == 0 || s.identities[names[0]] == nil {
		return sesError(http.StatusNotFound, "NotFoundException", "The email identity does not exist.")
	}
	return s.handleIdentity(request, names[0], body)
}

type sesTag struct{ Key, Value string }

type sesSigningAttributes struct{ DomainSigningSelector, DomainSigningPrivateKey string }

func (s *SES) handleIdentity(request, domain string, body []byte) reply {
	id := s.identities[domain]
	switch request {
	case "GET /v2/email/identities/*":
		s.checkKeyRecord(domain, id)
		return sesOK(map[string]any{
			"IdentityType": "DOMAIN", "VerifiedForSendingStatus": id.verified, "DkimAttributes": id.dkimAttributes(), "MailFromAttributes": id.mailFrom, "Tags": id.tags})
	case "DELETE /v2/email/identities/*":
		delete(s.identities, domain)
		return sesOK(map[string]any{})
	case "PUT /v2/email/identities/*/dkim/signing":
		var in struct {
			SigningAttributesOrigin string
			SigningAttributes       sesSigningAttributes
		}
		if !decodeStrict(body, &in) || in.SigningAttributesOrigin != "EXTERNAL" || !s.setKey(id, in.SigningAttributes) {
			return sesBadRequest
		}
		return sesOK(map[string]any{"DkimStatus": id.status, "DkimTokens": []string{}})
	case "PUT /v2/email/identities/*/mail-from":
		var in struct{ MailFromDomain, BehaviorOnMxFailure string }
		if !decodeStrict(body, &in) || in.MailFromDomain != "" && !strings.HasSuffix(in.MailFromDomain, "."+domain) {
			return sesBadRequest
		}
		id.mailFrom = map[string]any{"MailFromDomain": in.MailFromDomain, "MailFromDomainStatus": "PENDING", "BehaviorOnMxFailure": in.BehaviorOnMxFailure}
		return sesOK(map[string]any{})
	}
	return sesError(http.StatusNotFound, "UnknownOperationException", "")
}

func (s *SES) createIdentity(body []byte) reply {
	var in struct {
		EmailIdentity, ConfigurationSetName string
		Tags                                []sesTag
		DkimSigningAttributes               *sesSigningAttributes
	}
	id := &sesIdentity{status: "PENDING", tags: []sesTag{}, mailFrom: map[string]any{"BehaviorOnMxFailure": "USE_DEFAULT_VALUE"}}
	if !decodeStrict(body, &in) || !hostNamePattern.MatchString(in.EmailIdentity) || in.DkimSigningAttributes != nil && !s.setKey(id, *in.DkimSigningAttributes) {
		return sesBadRequest
	}
	if s.identities[in.EmailIdentity] != nil {
		return sesError(http.StatusBadRequest, "AlreadyExistsException", "The email identity already exists.")
	}
	id.tags = append(id.tags, in.Tags...)
	s.identities[in.EmailIdentity] = id
	return sesOK(map[string]any{"IdentityType": "DOMAIN", "VerifiedForSendingStatus": false, "DkimAttributes": id.dkimAttributes()})
}

// tagResource replaces the tags that have the same keys, and keeps the others.
func (s *SES) tagResource(body []byte) reply {
	var in struct {
		ResourceArn string
		Tags        []sesTag
	}
	if !decodeStrict(body, &in) || !strings.HasPrefix(in.ResourceArn, "arn:aws:ses:"+s.region+":") {
		return sesBadRequest
	}
	_, name, _ := strings.Cut(in.ResourceArn, ":identity/")
	id := s.identities[name]
	if id == nil {
		return sesError(http.StatusNotFound, "NotFoundException", "The resource does not exist.")
	}
	id.tags = slices.DeleteFunc(id.tags, func(old sesTag) bool {
		return slices.ContainsFunc(in.Tags, func(tag sesTag) bool { return tag.Key == old.Key })
	})
	id.tags = append(id.tags, in.Tags...)
	return sesOK(map[string]any{})
}

// listIdentities returns a page of identities. The default size of 100 is not documented.
func (s *SES) listIdentities(size int, token string) reply {
	offset, err := strconv.Atoi(cmp.Or(token, "0"))
	if err != nil || offset < 0 || size < 0 || size > 1000 {
		return sesBadRequest
	}
	n := cmp.Or(size, 100)
	names := slices.Sorted(maps.Keys(s.identities))
	page := []any{}
	for _, name := range names[min(offset, len(names)):min(offset+n, len(names))] {
		page = append(page, map[string]any{"IdentityType": "DOMAIN", "IdentityName": name, "SendingEnabled": s.identities[name].verified})
	}
	out := map[string]any{"EmailIdentities": page}
	if offset+n < len(names) {
		out["NextToken"] = strconv.Itoa(offset + n)
	}
	return sesOK(out)
}

var sesSelectorPattern = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?$`)

// setKey installs a key in PKCS #1 or PKCS #8, encoded as one line of base64, and reports whether
// it is valid. SES then waits for the key's record, even if the key has not changed.
func (s *SES) setKey(id *sesIdentity, in sesSigningAttributes) bool {
	der, err := base64.StdEncoding.Strict().DecodeString(in.DomainSigningPrivateKey)
	if err != nil || strings.ContainsAny(in.DomainSigningPrivateKey, "\r\n") || !sesSelectorPattern.MatchString(in.DomainSigningSelector) {
		return false
	}
	private, err := x509.ParsePKCS1PrivateKey(der)
	if err != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(der)
		private, _ = parsed.(*rsa.PrivateKey)
	}
	if private == nil || private.N.BitLen() < 1024 || private.N.BitLen() > 2048 {
		return false
	}
	id.key = &dkimKey{selector: in.DomainSigningSelector, private: private}
	id.status = "PENDING"
	id.unverifiedSince = s.Now()
	id.nextDNSCheckAt = s.Now().Add(s.DNSCheckInterval)
	return true
}

// checkKeyRecord looks up the key's record if a check is due. After the status FAILED, SES stops
// checking until it receives a key.
func (s *SES) checkKeyRecord(domain string, id *sesIdentity) {
	if id.key == nil || id.status == "FAILED" || s.Now().Before(id.nextDNSCheckAt) {
		return
	}
	id.nextDNSCheckAt = s.Now().Add(s.DNSCheckInterval)
	switch found := id.key.isPublishedIn(s.resolve(s.lookupTXT, "TXT", id.key.recordName(domain))); {
	case found:
		id.status, id.verified = "SUCCESS", true
	case id.status == "SUCCESS":
		id.status, id.unverifiedSince = "TEMPORARY_FAILURE", s.Now()
	case s.Now().Sub(id.unverifiedSince) > sesVerificationTimeout:
		id.status, id.verified = "FAILED", false
	}
}

func (id *sesIdentity) dkimAttributes() map[string]any {
	origin := "EXTERNAL"
	if id.key == nil {
		origin = "AWS_SES"
	}
	return map[string]any{"SigningEnabled": true, "Status": id.status, "SigningAttributesOrigin": origin, "Tokens": []string{}}
}

// decodeStrict decodes JSON into in, and reports whether that succeeded. It rejects fields that the
// API model does not have.
func decodeStrict(body []byte, in any) bool {
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	return d.Decode(in) == nil
}

var sesBadRequest = sesError(http.StatusBadRequest, "BadRequestException", "The input is not valid.")

func sesOK(body map[string]any) reply { return reply{status: http.StatusOK, body: body} }

func sesError(status int, kind, message string) reply {
	return reply{status: status, body: map[string]any{"message": message}, header: map[string]string{"X-Amzn-ErrorType": kind}}
}

var sesAuthorizationPattern = regexp.MustCompile(`^AWS4-HMAC-SHA256 .*SignedHeaders=([^,]+), ?Signature=[0-9a-f]{64}$`)

// hasValidAWSSignature verifies a request's AWS signature by signing it again. It uses the real
// time, as the client does.
func (s *SES) hasValidAWSSignature(r *http.Request, body []byte) bool {
	parts := sesAuthorizationPattern.FindStringSubmatch(r.Header.Get("Authorization"))
	at, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
	if parts == nil || err != nil || time.Since(at).Abs() > 5*time.Minute {
		return false
	}
	resigned := &http.Request{Method: r.Method, URL: r.URL, Host: r.Host, ContentLength: r.ContentLength, Header: http.Header{}}
	for name := range strings.SplitSeq(parts[1], ";") {
		if value := r.Header.Get(name); value != "" {
			resigned.Header.Set(name, value)
		}
	}
	hash := sha256.Sum256(body)
	credentials := aws.Credentials{AccessKeyID: s.accessKeyID, SecretAccessKey: s.secretAccessKey}
	err = v4.NewSigner().SignHTTP(r.Context(), credentials, resigned, hex.EncodeToString(hash[:]), "ses", s.region, at)
	return err == nil && resigned.Header.Get("Authorization") == r.Header.Get("Authorization")
}
