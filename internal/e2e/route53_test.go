package e2e

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// atRoute53 is an account at Amazon Route 53 with one hosted zone, and one of Amazon's name servers. It keeps the rules of Amazon's API
// reference: it checks the signature of each call, takes five calls a second, and makes all changes of a call or none. The name server
// has a change a moment later.
type atRoute53 struct {
	*testing.T
	*httptest.Server
	keyID, secret string
	zone, apex    string // the ID and the name of the hosted zone
	nameServer    string // its address

	mu      sync.Mutex
	sets    map[string]amazonSet // by name and type
	served  map[string]amazonSet // what the name server has
	changes []amazonChange
	calls   []time.Time // of the last second
}

// amazonSet is a record set as calls and replies have it.
type amazonSet struct {
	Name, Type string
	TTL        int64
	Values     []string `xml:"ResourceRecords>ResourceRecord>Value"`
}

func (s amazonSet) at() string { return s.Name + " " + s.Type }

type amazonChange struct {
	at   time.Time
	sets map[string]amazonSet // all that the zone has then
}

// amazonSyncs is how long it takes until the name server has a change. Amazon needs up to a minute.
const amazonSyncs = 200 * time.Millisecond

const amazonXML = "https://route53.amazonaws.com/doc/2013-04-01/"

// startRoute53 starts the account. Its name server has an address of its own, because name servers answer on port 53.
func startRoute53(t *testing.T, apex, nameServer string) *atRoute53 {
	t.Helper()
	a := &atRoute53{T: t, keyID: "AKIAIOSFODNN7EXAMPLE", secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", zone: "Z0123456789ABCDEFGHIJ", apex: apex, nameServer: nameServer, sets: map[string]amazonSet{}}
	for _, s := range []amazonSet{
		{apex, "NS", 172800, []string{"ns-1.awsdns-01.test."}},
		{apex, "SOA", 900, []string{"ns-1.awsdns-01.test. awsdns-hostmaster.amazon.test. 1 7200 900 1209600 86400"}},
	} {
		a.sets[s.at()] = s
	}
	a.served = maps.Clone(a.sets)
	calls := http.NewServeMux()
	calls.HandleFunc("GET /2013-04-01/hostedzone/{zone}/rrset", a.list)
	calls.HandleFunc("POST /2013-04-01/hostedzone/{zone}/rrset", a.accept)
	calls.HandleFunc("GET /2013-04-01/hostedzonelimit/{zone}/MAX_RRSETS_BY_ZONE", a.limit)
	calls.HandleFunc("GET /2013-04-01/change/{id}", a.change)
	calls.HandleFunc("/", func(_ http.ResponseWriter, r *http.Request) { t.Errorf("Route 53 has no call %s %s", r.Method, r.URL) })
	a.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a.mu.Lock()
		defer a.mu.Unlock()
		w.Header().Set("Content-Type", "text/xml")
		r.URL.Path = strings.TrimSuffix(r.URL.Path, "/")
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		now := time.Now()
		a.calls = append(slices.DeleteFunc(a.calls, func(t time.Time) bool { return now.Sub(t) >= time.Second }), now)
		const each = 5
		if code, why := a.signed(r, body); code != "" {
			a.refuse(w, http.StatusForbidden, code, why)
		} else if len(a.calls) > each {
			a.refuse(w, http.StatusBadRequest, "Throttling", "Rate exceeded")
		} else if id := strings.Split(r.URL.Path, "/")[3]; !strings.HasPrefix(r.URL.Path, "/2013-04-01/change/") && id != a.zone {
			a.refuse(w, http.StatusNotFound, "NoSuchHostedZone", "No hosted zone found with ID: "+id)
		} else {
			calls.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(a.Close)
	a.answer()
	return a
}

var amazonAuthorization = regexp.MustCompile(`^AWS4-HMAC-SHA256 Credential=([^/]+)/([0-9]{8})/us-east-1/route53/aws4_request, SignedHeaders=([^,]+), Signature=([0-9a-f]{64})$`)

// signed checks the signature of a call: https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv4.html
func (a *atRoute53) signed(r *http.Request, body []byte) (code, why string) {
	part, date := amazonAuthorization.FindStringSubmatch(r.Header.Get("Authorization")), r.Header.Get("X-Amz-Date")
	at, err := time.Parse("20060102T150405Z", date)
	switch {
	case part == nil || err != nil || !strings.HasPrefix(date, part[2]):
		a.Errorf("a call is not signed as Route 53 wants it: %v", r.Header)
		return "IncompleteSignature", "Authorization header is incomplete"
	case part[1] != a.keyID:
		return "InvalidClientTokenId", "The security token included in the request is invalid."
	case time.Since(at).Abs() > 5*time.Minute:
		return "SignatureDoesNotMatch", "Signature expired"
	}
	names := strings.Split(part[3], ";")
	var headers strings.Builder
	for _, name := range names {
		value := strings.Join(r.Header.Values(name), ",")
		switch name {
		case "host":
			value = r.Host
		case "content-length":
			value = strconv.Itoa(len(body))
		}
		fmt.Fprintf(&headers, "%s:%s\n", name, strings.TrimSpace(value))
	}
	for name := range r.Header {
		if name = strings.ToLower(name); strings.HasPrefix(name, "x-amz-") && !slices.Contains(names, name) {
			return "SignatureDoesNotMatch", name + " is not signed"
		}
	}
	if !slices.Contains(names, "host") || !slices.IsSorted(names) {
		return "SignatureDoesNotMatch", "'Host' must be a signed header"
	}
	path, _, _ := strings.Cut(r.RequestURI, "?")
	sum := func(text string) string { s := sha256.Sum256([]byte(text)); return hex.EncodeToString(s[:]) }
	request := strings.Join([]string{r.Method, path, strings.ReplaceAll(r.URL.Query().Encode(), "+", "%20"), headers.String(), part[3], sum(string(body))}, "\n")
	key := []byte("AWS4" + a.secret)
	for _, text := range []string{part[2], "us-east-1", "route53", "aws4_request", "AWS4-HMAC-SHA256\n" + date + "\n" + part[2] + "/us-east-1/route53/aws4_request\n" + sum(request)} {
		h := hmac.New(sha256.New, key)
		h.Write([]byte(text))
		key = h.Sum(nil)
	}
	if hex.EncodeToString(key) != part[4] {
		return "SignatureDoesNotMatch", "The request signature we calculated does not match the signature you provided."
	}
	return "", ""
}

func (a *atRoute53) reply(w http.ResponseWriter, root, body string, values ...any) {
	fmt.Fprintf(w, `<?xml version="1.0"?><%s xmlns="%s">`+body+`</%[1]s>`, append([]any{root, amazonXML}, values...)...)
}

func (a *atRoute53) refuse(w http.ResponseWriter, status int, code, why string) {
	w.WriteHeader(status)
	if code == "InvalidChangeBatch" {
		a.reply(w, code, "<Messages><Message>%s</Message></Messages><RequestId>1</RequestId>", why)
		return
	}
	a.reply(w, "ErrorResponse", "<Error><Type>Sender</Type><Code>%s</Code><Message>%s</Message></Error><RequestId>1</RequestId>", code, why)
}

// limit says how many record sets the hosted zone may have.
func (a *atRoute53) limit(w http.ResponseWriter, _ *http.Request) {
	a.reply(w, "GetHostedZoneLimitResponse", "<Limit><Type>MAX_RRSETS_BY_ZONE</Type><Value>10000</Value></Limit><Count>%d</Count>", len(a.sets))
}

// list shows the record sets in pages. It sorts them by their labels from the right.
func (a *atRoute53) list(w http.ResponseWriter, r *http.Request) {
	turned := func(name, kind string) string {
		labels := strings.Split(name, ".")
		slices.Reverse(labels)
		return strings.Join(labels, ".") + " " + kind
	}
	all := slices.SortedFunc(maps.Values(a.sets), func(x, y amazonSet) int { return cmp.Compare(turned(x.Name, x.Type), turned(y.Name, y.Type)) })
	if name := r.FormValue("name"); name != "" {
		from := turned(name, r.FormValue("type"))
		all = slices.DeleteFunc(all, func(s amazonSet) bool { return turned(s.Name, s.Type) < from })
	}
	const page = 5 // Amazon sends 300 at most
	more, next := len(all) > page, ""
	if more {
		next = fmt.Sprintf("<NextRecordName>%s</NextRecordName><NextRecordType>%s</NextRecordType>", all[page].Name, all[page].Type)
		all = all[:page]
	}
	var sets strings.Builder
	for _, s := range all {
		fmt.Fprintf(&sets, "<ResourceRecordSet><Name>%s</Name><Type>%s</Type><TTL>%d</TTL><ResourceRecords>", s.Name, s.Type, s.TTL)
		for _, v := range s.Values {
			sets.WriteString("<ResourceRecord><Value>")
			_ = xml.EscapeText(&sets, []byte(v)) // it is never full
			sets.WriteString("</Value></ResourceRecord>")
		}
		sets.WriteString("</ResourceRecords></ResourceRecordSet>")
	}
	a.reply(w, "ListResourceRecordSetsResponse", "<ResourceRecordSets>%s</ResourceRecordSets><IsTruncated>%v</IsTruncated>%s<MaxItems>%d</MaxItems>", sets.String(), more, next, page)
}

// accept makes all changes of a call, or none.
func (a *atRoute53) accept(w http.ResponseWriter, r *http.Request) {
	var in struct {
		XMLName xml.Name `xml:"https://route53.amazonaws.com/doc/2013-04-01/ ChangeResourceRecordSetsRequest"`
		Changes []struct {
			Action            string
			ResourceRecordSet amazonSet
		} `xml:"ChangeBatch>Changes>Change"`
	}
	if err := xml.NewDecoder(r.Body).Decode(&in); err != nil {
		a.Errorf("a change is no XML as Route 53 wants it: %v", err)
	}
	next, values, chars := maps.Clone(a.sets), 0, 0
	var wrong []string
	for _, c := range in.Changes {
		s := c.ResourceRecordSet
		for _, v := range s.Values {
			values, chars = values+1, chars+len(v)
		}
		if why := a.wrong(next, c.Action, s); why != "" {
			wrong = append(wrong, why)
		}
		if next[s.at()] = s; c.Action == "DELETE" {
			delete(next, s.at())
		}
	}
	if values > 1000 || chars > 32_000 || len(in.Changes) == 0 {
		a.Errorf("a change with %d values and %d characters", values, chars)
	}
	if len(wrong) > 0 {
		a.refuse(w, http.StatusBadRequest, "InvalidChangeBatch", "["+strings.Join(wrong, ", ")+"]")
		return
	}
	a.sets, a.changes = next, append(a.changes, amazonChange{time.Now(), next})
	a.tell(w, "ChangeResourceRecordSetsResponse", len(a.changes)-1)
}

// wrong says why a change can't be made; empty: it can.
func (a *atRoute53) wrong(sets map[string]amazonSet, action string, s amazonSet) string {
	had, there := sets[s.at()]
	others := 0
	for _, o := range sets {
		if o.Name == s.Name && o.Type != s.Type && (o.Type == "CNAME" || s.Type == "CNAME") {
			others++
		}
	}
	quoted := func(v string) bool { return len(v) > 1 && v[0] == '"' && v[len(v)-1] == '"' }
	switch {
	case s.Name != a.apex && !strings.HasSuffix(s.Name, "."+a.apex):
		return fmt.Sprintf("RRSet with DNS name %s is not permitted in zone %s", s.Name, a.apex)
	case len(s.Values) == 0 || s.Type == "TXT" && slices.ContainsFunc(s.Values, func(v string) bool { return !quoted(v) }):
		return "Invalid Resource Record"
	case action == "CREATE" && there:
		return fmt.Sprintf("Tried to create resource record set [name='%s', type='%s'] but it already exists", s.Name, s.Type)
	case action == "DELETE" && !there:
		return fmt.Sprintf("Tried to delete resource record set [name='%s', type='%s'] but it was not found", s.Name, s.Type)
	case action == "DELETE" && (had.TTL != s.TTL || !slices.Equal(slices.Sorted(slices.Values(had.Values)), slices.Sorted(slices.Values(s.Values)))):
		return fmt.Sprintf("Tried to delete resource record set [name='%s', type='%s'] but the values provided do not match the current values", s.Name, s.Type)
	case action != "DELETE" && others > 0:
		return fmt.Sprintf("RRSet of type %s with DNS name %s is not permitted as it conflicts with other records with the same DNS name", s.Type, s.Name)
	case s.Name == a.apex && (s.Type == "NS" || s.Type == "SOA"):
		a.Errorf("%s of Amazon's own record %s", action, s.at())
	}
	return ""
}

// change says whether the name server has a change.
func (a *atRoute53) change(w http.ResponseWriter, r *http.Request) {
	n, err := strconv.Atoi(strings.TrimPrefix(r.PathValue("id"), "C"))
	if err != nil || n >= len(a.changes) {
		a.refuse(w, http.StatusNotFound, "NoSuchChange", "Could not find resource with ID: "+r.PathValue("id"))
		return
	}
	a.tell(w, "GetChangeResponse", n)
}

func (a *atRoute53) tell(w http.ResponseWriter, root string, n int) {
	status, at := "PENDING", a.changes[n].at
	if time.Since(at) >= amazonSyncs {
		status = "INSYNC"
	}
	a.reply(w, root, "<ChangeInfo><Id>/change/C%d</Id><Status>%s</Status><SubmittedAt>%s</SubmittedAt></ChangeInfo>", n, status, at.UTC().Format(time.RFC3339))
}

// answer starts the name server.
func (a *atRoute53) answer() {
	a.Helper()
	packets, err := net.ListenPacket("udp", a.nameServer+":53")
	if err != nil {
		zonetest.Missing(a.T, "%v: name servers answer on port 53, which needs root", err)
	}
	streams, err := net.Listen("tcp", a.nameServer+":53")
	if err != nil {
		a.Fatal(err)
	}
	for _, s := range []*dns.Server{{PacketConn: packets}, {Listener: streams}} {
		s.Handler = dns.HandlerFunc(a.query)
		s.MsgAcceptFunc = func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept }
		done := make(chan error, 1)
		go func() { done <- s.ActivateAndServe() }()
		a.Cleanup(func() {
			if err := errors.Join(s.Shutdown(), <-done); err != nil {
				a.Error(err)
			}
		})
	}
}

func (a *atRoute53) query(w dns.ResponseWriter, q *dns.Msg) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.changes {
		if time.Since(c.at) >= amazonSyncs {
			a.served = c.sets
		}
	}
	reply := new(dns.Msg).SetReply(q)
	reply.Authoritative = true
	if q.Opcode != dns.OpcodeQuery { // Amazon does not want to be told of changes
		reply.Rcode = dns.RcodeNotImplemented
	} else if reply.Rcode = dns.RcodeNameError; len(q.Question) == 1 {
		name := strings.ToLower(q.Question[0].Name)
		for _, s := range a.served {
			if s.Name == name || strings.HasSuffix(s.Name, "."+name) {
				reply.Rcode = dns.RcodeSuccess
			}
			for _, v := range s.Values {
				if s.Name != name || s.Type != dns.TypeToString[q.Question[0].Qtype] && s.Type != "CNAME" {
					continue
				}
				record, err := dns.NewRR(fmt.Sprintf("%s %d IN %s %s", s.Name, s.TTL, s.Type, v))
				if err != nil {
					a.Error(err)
					continue
				}
				reply.Answer = append(reply.Answer, record)
			}
		}
	}
	if err := w.WriteMsg(reply); err != nil {
		a.Logf("a reply of Amazon's name server: %v", err)
	}
}
