package agent

import (
	"encoding/xml"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// route53Fake is an account at Amazon Route 53 with one hosted zone. It keeps the documented rules: five requests a second,
// bounds of a request and of the hosted zone, all changes of a request or none, a CNAME record alone at its name, exact
// values to delete, and servers that answer a change later.
type route53Fake struct {
	*testing.T

	mu       sync.Mutex
	apex     string
	sets     map[setName]recordSet
	served   map[setName]recordSet // what all of Amazon's servers answer
	changes  []cloudChange
	quota    int
	syncs    time.Duration // until all servers have a change
	requests []time.Time   // of the last second
	limited  int           // requests that came too early
	count    int           // requests to change something
	denied   string        // a request that the access key may not make
	circles  bool          // the list of records has no end
	refuses  string        // a name that Amazon does not take
	lost     int           // each request after so many is made, and its reply is lost; 0: none
	order    map[string]setName
	sorted   []string // of order, as it was when the first page was read
}

type cloudChange struct {
	at    time.Time
	edits edits
}

// edits are the sets that a request changes; nil: it deletes them.
type edits map[setName]*recordSet

func (e edits) on(sets map[setName]recordSet) {
	for s, set := range e {
		if set == nil {
			delete(sets, s)
		} else {
			sets[s] = *set
		}
	}
}

// at is a set after the edits.
func (f *route53Fake) at(e edits, s setName) (set recordSet, there bool) {
	if edited, is := e[s]; is {
		if edited == nil {
			return set, false
		}
		return *edited, true
	}
	set, there = f.sets[s]
	return set, there
}

func newRoute53(t *testing.T) *route53Fake {
	f := &route53Fake{T: t, apex: "p-dns.test.", quota: 10_000, syncs: 30 * time.Second, sets: map[setName]recordSet{}}
	f.sets[setName{f.apex, "NS"}] = recordSet{ttl: 172800, values: []string{"ns-1.awsdns-01.test."}}
	f.sets[setName{f.apex, "SOA"}] = recordSet{ttl: 900, values: []string{"ns-1.awsdns-01.test. awsdns-hostmaster.amazon.test. 1 7200 900 1209600 86400"}}
	f.served = maps.Clone(f.sets)
	return f
}

func (f *route53Fake) with(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serve()
	do()
}

// serve gives Amazon's servers the changes that are old enough.
func (f *route53Fake) serve() {
	for len(f.changes) > 0 && time.Since(f.changes[0].at) >= f.syncs {
		f.changes[0].edits.on(f.served)
		f.changes = f.changes[1:]
	}
}

func (f *route53Fake) RoundTrip(r *http.Request) (*http.Response, error) {
	if a := r.Header.Get("Authorization"); !strings.HasPrefix(a, "AWS4-HMAC-SHA256 Credential=AKID/") || !strings.Contains(a, "/us-east-1/route53/aws4_request, SignedHeaders=") {
		f.Errorf("a request is not signed for Route 53: %q", a)
	}
	time.Sleep(50 * time.Millisecond)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serve()
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "text/xml")
	f.requests = slices.DeleteFunc(f.requests, func(t time.Time) bool { return time.Since(t) >= time.Second })
	const each = 5
	if len(f.requests) >= each {
		f.limited++
		f.refuse(w, http.StatusBadRequest, "Throttling", "Rate exceeded")
		return w.Result(), nil
	}
	f.requests = append(f.requests, time.Now())
	path := strings.Split(strings.Trim(strings.TrimPrefix(r.URL.Path, "/2013-04-01/"), "/"), "/")
	action := r.Method + " " + path[0]
	if len(path) > 2 && path[2] == "rrset" {
		action = r.Method + " rrset"
	}
	switch {
	case f.denied == action:
		f.refuse(w, http.StatusForbidden, "AccessDenied", "User is not authorized to perform "+action)
	case path[0] != "change" && path[1] != "Z1":
		f.refuse(w, http.StatusNotFound, "NoSuchHostedZone", "No hosted zone found with ID: "+path[1])
	case action == "GET change":
		f.change(w, path[1])
	case action == "GET hostedzonelimit":
		fmt.Fprintf(w, "<GetHostedZoneLimitResponse><Limit><Type>%s</Type><Value>%d</Value></Limit><Count>%d</Count></GetHostedZoneLimitResponse>", path[2], f.quota, len(f.sets))
	case action == "GET rrset":
		f.list(w, r)
	case action == "POST rrset":
		f.accept(w, r)
		if f.lost > 0 && f.count%f.lost == 0 {
			return nil, errDown
		}
	default:
		f.Errorf("Route 53 has no %s %s", r.Method, r.URL)
	}
	return w.Result(), nil
}

func (f *route53Fake) refuse(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	if code == "InvalidChangeBatch" {
		fmt.Fprintf(w, "<InvalidChangeBatch><Messages><Message>%s</Message></Messages><RequestId>1</RequestId></InvalidChangeBatch>", message)
		return
	}
	fmt.Fprintf(w, "<ErrorResponse><Error><Type>Sender</Type><Code>%s</Code><Message>%s</Message></Error><RequestId>1</RequestId></ErrorResponse>", code, message)
}

// change says whether all servers have a change. Its ID is when it came.
func (f *route53Fake) change(w http.ResponseWriter, id string) {
	at, err := time.Parse("C20060102150405.000", id)
	if err != nil {
		f.refuse(w, http.StatusNotFound, "NoSuchChange", "Could not find resource with ID: "+id)
		return
	}
	status := "PENDING"
	if time.Since(at) >= f.syncs {
		status = "INSYNC"
	}
	fmt.Fprintf(w, "<GetChangeResponse><ChangeInfo><Id>/change/%s</Id><Status>%s</Status><SubmittedAt>%s</SubmittedAt></ChangeInfo></GetChangeResponse>", id, status, at.Format(time.RFC3339))
}

// xmlSet is a record set as requests and replies have it.
type xmlSet struct {
	Name            string
	Type            string
	SetIdentifier   string `xml:",omitempty"`
	Weight          *int   `xml:",omitempty"`
	TTL             int64
	ResourceRecords []struct{ Value string } `xml:"ResourceRecords>ResourceRecord"`
}

// list shows 300 sets at once, in the order of their names from the right.
func (f *route53Fake) list(w http.ResponseWriter, r *http.Request) {
	turned := func(s setName) string {
		labels := strings.Split(s.name, ".")
		slices.Reverse(labels)
		return strings.Join(labels, ".") + " " + s.kind
	}
	from := setName{r.URL.Query().Get("name"), r.URL.Query().Get("type")}
	if from.name == "" {
		f.order = map[string]setName{}
		for s := range f.sets {
			f.order[turned(s)] = s
		}
		f.sorted = slices.Sorted(maps.Keys(f.order))
	}
	at, _ := slices.BinarySearch(f.sorted, turned(from))
	var all []setName
	for _, t := range f.sorted[at:min(at+301, len(f.sorted))] {
		all = append(all, f.order[t])
	}
	out := struct {
		XMLName            xml.Name `xml:"ListResourceRecordSetsResponse"`
		ResourceRecordSets []xmlSet `xml:"ResourceRecordSets>ResourceRecordSet"`
		IsTruncated        bool
		NextRecordName     string `xml:",omitempty"`
		NextRecordType     string `xml:",omitempty"`
		MaxItems           int
	}{MaxItems: 300}
	all = slices.DeleteFunc(all, func(s setName) bool { return f.sets[s].values == nil }) // deleted since the first page
	if out.IsTruncated = len(all) > out.MaxItems; out.IsTruncated {
		out.NextRecordName, out.NextRecordType = all[out.MaxItems].name, all[out.MaxItems].kind
		all = all[:out.MaxItems]
	}
	if f.circles {
		out.IsTruncated, out.NextRecordName, out.NextRecordType = true, f.apex, "NS"
	}
	for _, s := range all {
		one := xmlSet{Name: s.name, Type: s.kind, TTL: f.sets[s].ttl}
		if f.sets[s].strange {
			one.SetIdentifier, one.Weight = "blue", new(int)
		}
		for _, v := range f.sets[s].values {
			one.ResourceRecords = append(one.ResourceRecords, struct{ Value string }{v})
		}
		out.ResourceRecordSets = append(out.ResourceRecordSets, one)
	}
	if err := xml.NewEncoder(w).Encode(out); err != nil {
		f.Error(err)
	}
}

// accept makes all changes of a request, or none.
func (f *route53Fake) accept(w http.ResponseWriter, r *http.Request) {
	var in struct {
		Changes []struct {
			Action            string
			ResourceRecordSet xmlSet
		} `xml:"ChangeBatch>Changes>Change"`
	}
	if err := xml.NewDecoder(r.Body).Decode(&in); err != nil {
		f.Error(err)
	}
	f.count++
	next := edits{}
	records, chars, count := 0, 0, len(f.sets)
	var wrong []string
	for _, c := range in.Changes {
		s, set := setName{c.ResourceRecordSet.Name, c.ResourceRecordSet.Type}, recordSet{ttl: c.ResourceRecordSet.TTL}
		times := 1
		if c.Action == "UPSERT" {
			times = 2
		}
		for _, v := range c.ResourceRecordSet.ResourceRecords {
			set.values = append(set.values, v.Value)
			records, chars = records+times, chars+times*len(v.Value)
		}
		slices.Sort(set.values)
		if why := f.wrong(next, c.Action, s, set); why != "" {
			wrong = append(wrong, why)
			continue
		}
		if _, there := f.at(next, s); !there {
			count++
		}
		if next[s] = &set; c.Action == "DELETE" {
			next[s] = nil
			count--
		}
	}
	for s := range next {
		is := func(kind string) bool { _, there := f.at(next, setName{s.name, kind}); return there }
		if is("CNAME") && slices.ContainsFunc([]string{"A", "AAAA", "MX", "TXT", "NS"}, is) {
			wrong = append(wrong, fmt.Sprintf("RRSet of type CNAME with DNS name %s is not permitted as it conflicts with other records with the same DNS name in zone %s", s.name, f.apex))
		}
	}
	switch {
	case records > 1000 || chars > 32_000:
		wrong = append(wrong, fmt.Sprintf("%d records with %d characters are too many for a request", records, chars))
		f.Error(wrong)
	case count > f.quota && count > len(f.sets):
		wrong = append(wrong, fmt.Sprintf("the hosted zone may have %d records", f.quota))
	}
	if len(wrong) > 0 {
		f.refuse(w, http.StatusBadRequest, "InvalidChangeBatch", "["+strings.Join(wrong, ", ")+"]")
		return
	}
	now := time.Now().UTC()
	next.on(f.sets)
	f.changes = append(f.changes, cloudChange{now, next})
	fmt.Fprintf(w, "<ChangeResourceRecordSetsResponse><ChangeInfo><Id>/change/%s</Id><Status>PENDING</Status><SubmittedAt>%s</SubmittedAt></ChangeInfo></ChangeResourceRecordSetsResponse>", now.Format("C20060102150405.000"), now.Format(time.RFC3339))
}

var quotedTexts = regexp.MustCompile(`^"([^"\\]|\\.){0,255}"( "([^"\\]|\\.){0,255}")*$`)

// wrong says why a change is refused; empty: it is not.
func (f *route53Fake) wrong(next edits, action string, s setName, set recordSet) string {
	had, there := f.at(next, s)
	switch {
	case !strings.HasSuffix(s.name, "."+f.apex) && s.name != f.apex:
		return fmt.Sprintf("RRSet with DNS name %s is not permitted in zone %s", s.name, f.apex)
	case s.name == f.apex && (s.kind == "NS" || s.kind == "SOA" || s.kind == "CNAME"):
		f.Errorf("%s of Amazon's own record %s", action, s)
		return "the records of the zone itself are needed"
	case s.name == f.refuses:
		return "Invalid Resource Record: " + s.name
	case len(set.values) == 0 || len(slices.Compact(slices.Clone(set.values))) != len(set.values) || s.kind == "CNAME" && len(set.values) > 1:
		return "Invalid Resource Record: wrong number of values"
	case s.kind == "TXT" && slices.ContainsFunc(set.values, func(v string) bool { return !quotedTexts.MatchString(v) || len(v) > 4000 }):
		return "InvalidCharacterString (Value should be enclosed in quotation marks)"
	case action == "CREATE" && there:
		return fmt.Sprintf("Tried to create resource record set [name='%s', type='%s'] but it already exists", s.name, s.kind)
	case action == "DELETE" && !there:
		return fmt.Sprintf("Tried to delete resource record set [name='%s', type='%s'] but it was not found", s.name, s.kind)
	case action == "DELETE" && !had.equal(set):
		return fmt.Sprintf("Tried to delete resource record set [name='%s', type='%s'] but the values provided do not match the current values", s.name, s.kind)
	case action == "UPSERT" && there && had.strange:
		return fmt.Sprintf("RRSet with DNS name %s, type %s, SetIdentifier null cannot be created as a non simple record exists", s.name, s.kind)
	}
	return ""
}
