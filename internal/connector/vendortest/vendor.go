// Package vendortest has stand-ins for mail vendors. Only tests may import it.
//
// They were written from the vendors' published documentation alone, by somebody who had not seen the connector that
// calls them. No real account was tried. Each stand-in refuses what the documentation does not allow. Where the
// documentation says nothing, the stand-in does what is harder for the caller, and a comment says "not documented".
package vendortest

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/emersion/go-msgauth/dkim"
)

// Vendor is a stand-in for a mail vendor.
type Vendor interface {
	http.Handler // its API, as the vendor documents it

	// Send gives a message as the vendor would send it now From: a domain, with its DKIM signature.
	// It is an error if the vendor would refuse the message.
	Send(from string, message []byte) ([]byte, error)
}

// Lookup asks DNS for the records of one type at a name, which has no final dot. Each TXT record is one string.
// A name without such records gives no strings, with or without an error.
type LookupFunc func(name string) ([]string, error)

// Trouble is what can go wrong at a vendor. The zero value is a vendor without problems. Cut and Lost need a real
// HTTP server, such as httptest.NewServer gives.
type Faults struct {
	ReplyDelay    time.Duration // it does what is asked at once, and replies so much later
	RateLimited   bool          // it has had too many requests
	Down          bool          // it replies that it has an internal error, and does nothing
	DropRequest   bool          // it closes each connection without a reply, and does nothing
	DropReply     bool          // it does what is asked, and then closes the connection without a reply
	AccountClosed bool          // it has closed the account: it refuses all requests and all mail
}

// Call is a request that a vendor got.
type Call struct {
	Method, Path, Query string
	At                  time.Time
}

// Service is what all stand-ins have in common. Change its exported fields only before the first request.
type Service struct {
	Now         func() time.Time // the vendor's clock
	NegativeTTL time.Duration    // how long the vendor remembers that a name had no record

	mu            sync.Mutex // guards all below, and all data of the vendor. The exported methods take it
	faults        Faults
	calls         []Call
	negativeCache map[string]time.Time // names without a record, and until when the vendor remembers it
}

func newService() Service {
	return Service{Now: time.Now, NegativeTTL: time.Minute, negativeCache: map[string]time.Time{}}
}

// Set replaces all troubles of the vendor.
func (s *Service) SetFaults(faults Faults) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults = faults
}

// Calls are all requests since the vendor was made, also those that it refused.
func (s *Service) Calls() []Call {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls)
}

// reply is what a vendor answers to a request.
type reply struct {
	status int
	body   map[string]any    // JSON; nil for an empty body
	header map[string]string // may be nil
}

// serve answers a request, with the vendor's troubles.
func (s *Service) serve(w http.ResponseWriter, r *http.Request, handle func(*http.Request, Faults) reply) {
	out, faults := s.recordAndHandle(r, handle)
	if faults.ReplyDelay > 0 {
		select {
		case <-time.After(faults.ReplyDelay):
		case <-r.Context().Done():
		}
	}
	if faults.DropRequest || faults.DropReply {
		panic(http.ErrAbortHandler) // the way in which a handler closes its connection
	}
	for name, value := range out.header {
		w.Header().Set(name, value)
	}
	if out.body == nil {
		w.WriteHeader(out.status)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(out.status)
	_ = json.NewEncoder(w).Encode(out.body) // the client may be gone
}

func (s *Service) recordAndHandle(r *http.Request, handle func(*http.Request, Faults) reply) (reply, Faults) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls = append(s.calls, Call{Method: r.Method, Path: r.URL.Path, Query: r.URL.RawQuery, At: s.Now()})
	if s.faults.DropRequest {
		return reply{}, s.faults
	}
	return handle(r, s.faults), s.faults
}

// resolve asks DNS through a resolver that remembers missing records, as the vendors' resolvers do.
func (s *Service) resolve(lookup LookupFunc, recordType, name string) []string {
	cacheKey := recordType + " " + strings.ToLower(name)
	if s.Now().Before(s.negativeCache[cacheKey]) {
		return nil
	}
	found, err := lookup(name)
	var failure *net.DNSError
	if temporary := errors.As(err, &failure) && !failure.IsNotFound; len(found) == 0 && !temporary {
		s.negativeCache[cacheKey] = s.Now().Add(s.NegativeTTL)
	}
	return found
}

// hostName is a name in small letters that a domain can have.
var hostNamePattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]*[a-z0-9])?\.)+[a-z][a-z0-9-]*[a-z0-9]$`)

// dkimKey is a key that a vendor signs with.
type dkimKey struct {
	selector string
	bits     int
	private  *rsa.PrivateKey // if nil, it is made when it is needed, because tests have thousands of domains
}

func (k *dkimKey) privateKey() *rsa.PrivateKey {
	if k.private == nil {
		private, err := rsa.GenerateKey(rand.Reader, k.bits)
		if err != nil {
			panic(err) // a test asked for a length that no key has
		}
		k.private = private
	}
	return k.private
}

// host is the name of the key's record.
func (k *dkimKey) recordName(domain string) string { return k.selector + "._domainkey." + domain }

// public is the key as its record has it after "p=".
func (k *dkimKey) publicKey() string {
	der, err := x509.MarshalPKIXPublicKey(&k.privateKey().PublicKey)
	if err != nil {
		panic(err) // an RSA key can always be encoded
	}
	return base64.StdEncoding.EncodeToString(der)
}

// isIn says whether the only TXT record at the key's name has the key, in whatever text.
func (k *dkimKey) isPublishedIn(records []string) bool {
	if len(records) != 1 {
		return false
	}
	for tag := range strings.SplitSeq(strings.Join(strings.Fields(records[0]), ""), ";") {
		if value, found := strings.CutPrefix(tag, "p="); found {
			return value == k.publicKey()
		}
	}
	return false
}

// signed are the header fields that Postmark's guide to DKIM shows in a signature. All stand-ins sign them.
var signedFields = []string{"From", "Date", "Subject", "MIME-Version", "Content-Type", "Content-Transfer-Encoding", "To", "Message-ID"}

func (k *dkimKey) sign(domain string, message []byte) ([]byte, error) {
	var out bytes.Buffer
	err := dkim.Sign(&out, bytes.NewReader(message), &dkim.SignOptions{
		Domain: domain, Selector: k.selector, Signer: k.privateKey(), HeaderKeys: signedFields,
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	return out.Bytes(), err
}

// route gives a request's method and path, with "*" for the parts of the path whose numbers are given, and those parts.
func matchRoute(r *http.Request, wildcards ...int) (string, []string) {
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	var values []string
	for _, i := range wildcards {
		if i < len(parts) {
			values = append(values, parts[i])
			parts[i] = "*"
		}
	}
	return r.Method + " /" + strings.Join(parts, "/"), values
}
