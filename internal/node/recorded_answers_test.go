package node

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/keys"
	"authd/state"
	"authd/zone"
)

// An exchange is a question to a node, and the lines of its answer.
type exchange struct {
	question string
	answer   []string
}

func readExchanges(t *testing.T, path string) (list []exchange) {
	text, err := os.ReadFile(path)
	must(t, err)
	for line := range strings.SplitSeq(string(text), "\n") {
		if question, ok := strings.CutPrefix(line, "> "); ok {
			list = append(list, exchange{question: question})
		} else if line != "" && line[0] != '#' {
			last := &list[len(list)-1]
			last.answer = append(last.answer, line)
		}
	}
	return list
}

// atStorageVersion returns recorded exchanges as a cluster answers them at the given storage
// version. It holds all answers that a version has changed on purpose. m describes the recording.
func (m manifest) atStorageVersion(version uint16, recorded []exchange) (list []exchange) {
	for _, e := range recorded {
		e.answer = slices.Clone(e.answer)
		for i, line := range e.answer {
			if version >= 5 && strings.Contains(e.question, "._report._dmarc.") {
				e.answer[i] = strings.Replace(line, `"v=DMARC1"`, `"v=DMARC1;"`, 1)
			}
		}
		// In every version, a deleted domain of a suspended tenant has its mail rejected.
		if strings.Contains(e.question, "/v1/dkim/send.moved.example?tenant=old-corp ") {
			e.answer = []string{"status 404"}
		}
		list = append(list, e)
	}
	if m.StorageVersion < 7 && version >= 7 {
		addWildcards(list)
	}
	return list
}

// platformDomainPattern matches the fields of a domain of the recorded platform tenant.
var platformDomainPattern = regexp.MustCompile(`name="((?:send|notify|cosign)\.platform\.example)"`)

// addWildcards edits the answers about the platform's own domains. The raise to storage version 7 gives
// each a wildcard, which then awaits its first check.
func addWildcards(list []exchange) {
	var problemQuestions []string
	for _, e := range list {
		for i, line := range e.answer {
			m := platformDomainPattern.FindStringSubmatch(line)
			if m != nil && strings.Contains(line, "from_domains=") {
				line = strings.Replace(line, `"]`, `","*.`+m[1]+`"]`, 1)
				line = strings.Replace(line, `status="ready"`, `status="waiting"`, 1)
				if strings.Contains(e.question, "mail_doubt") {
					line = regexp.MustCompile(`(\S*)mode=`).ReplaceAllString(line, `${1}mail_doubt="delay" $0`)
				}
				if path, _, ok := strings.Cut(e.question, "/details "); ok {
					problemQuestions = append(problemQuestions, path+"/details domain.problems code,record,responsible,severity")
				}
			}
			if strings.Contains(e.question, "/platform/senders/other.notify.platform.example ") {
				line = strings.Replace(line, "from_not_listed", "not_checked_yet", 1)
			}
			e.answer[i] = line
		}
	}
	for i, e := range list {
		if slices.Contains(problemQuestions, e.question) {
			list[i].answer = append(e.answer, `code="not_checked_yet" responsible="none" severity="blocking"`)
		}
		slices.Sort(list[i].answer)
	}
}

// checkAnswers asks the questions that contain substr, and compares the answers.
func (n *simulatedNode) checkAnswers(exchanges []exchange, substr string) {
	n.t.Helper()
	asked := 0
	for _, e := range exchanges {
		if !strings.Contains(e.question, substr) {
			continue
		}
		asked++
		got := n.ask(e.question)
		if !slices.Equal(got, e.answer) {
			n.t.Errorf("the answer has changed (- want, + got):\n> %s\n%s%s",
				e.question, linesNotIn("- ", e.answer, got), linesNotIn("+ ", got, e.answer))
		}
	}
	if asked == 0 {
		n.t.Errorf("no question contains %q", substr)
	}
}

// linesNotIn returns the lines that other lacks, each after prefix.
func linesNotIn(prefix string, lines, other []string) (text string) {
	for _, line := range lines {
		if !slices.Contains(other, line) {
			text += prefix + line + "\n"
		}
	}
	return text
}

// ask returns the sorted lines of the answer to a question of answers.txt.
func (n *simulatedNode) ask(question string) (lines []string) {
	const maxWords = 7 // the last is a request body, which may contain spaces
	words := append(strings.SplitN(question, " ", maxWords), "")
	switch words[0] {
	case "dns":
		lines = n.askDNS(words[1])
	case "serial-at-least":
		old, err := strconv.ParseUint(words[2], 10, 32)
		must(n.t, err)
		lines = []string{fmt.Sprint(int32(n.querySerial(words[1])-uint32(old)) >= 0)} // RFC 1982
	case "tombstone":
		id, err := state.ParseID(words[1])
		must(n.t, err)
		lines = []string{fmt.Sprint(n.node.State().IsTombstoned(id))}
	case "api":
		status, body := n.request(words[1], words[2], words[3], words[6])
		lines = formatResponse(status, body, words[4], strings.Split(words[5], ","))
	default:
		n.t.Fatalf("unknown question %q", question)
	}
	slices.Sort(lines)
	return lines
}

func (n *simulatedNode) query(name string, qtype uint16) *dns.Msg {
	query, err := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype).Pack()
	reply := new(dns.Msg)
	if err == nil {
		err = reply.Unpack(zone.NewResponder(n.node.ZoneIndex(), "").Reply(nil, query, true))
	}
	if err != nil {
		n.t.Errorf("query %s %s: %v", name, dns.Type(qtype), err)
	}
	return reply
}

// querySerial returns the serial of a zone, or 0 if the node does not serve it.
func (n *simulatedNode) querySerial(apex string) uint32 {
	for _, rr := range n.query(apex, dns.TypeSOA).Answer {
		if soa, ok := rr.(*dns.SOA); ok {
			return soa.Serial
		}
	}
	return 0
}

// askDNS queries name for all types in the backup. It returns the response codes other than
// NOERROR, and the records of answers and referrals. Serials are 0, because a restore raises them.
func (n *simulatedNode) askDNS(name string) (lines []string) {
	for _, qtype := range []uint16{
		dns.TypeA, dns.TypeAAAA, dns.TypeCAA, dns.TypeCNAME, dns.TypeMX,
		dns.TypeNS, dns.TypeSOA, dns.TypeSRV, dns.TypeTXT,
	} {
		reply := n.query(name, qtype)
		if reply.Rcode != dns.RcodeSuccess {
			lines = append(lines, dns.RcodeToString[reply.Rcode])
		}
		if !reply.Authoritative {
			reply.Answer = append(reply.Answer, reply.Ns...)
		}
		for _, rr := range reply.Answer {
			if soa, ok := rr.(*dns.SOA); ok {
				soa.Serial = 0
			}
			lines = append(lines, strings.TrimPrefix(strings.ReplaceAll(rr.String(), "\t", " "), name+". "))
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// request sends an API request as caller, which is "root" or a secret. It returns the status code
// and the decoded body.
func (n *simulatedNode) request(caller, method, path, body string) (status int, reply any) {
	r, err := http.NewRequestWithContext(n.t.Context(), method, simulatedAPIURL+path, strings.NewReader(body))
	must(n.t, err)
	r.Header.Set("Content-Type", "application/json")
	transport := n.handler.RootTransport(simulatedClientAddr)
	if caller != "root" {
		transport = n.handler.InProcessTransport(simulatedClientAddr)
		r.Header.Set("Authorization", "Bearer "+caller)
	}
	resp, err := transport.RoundTrip(r)
	must(n.t, err)
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&reply); err != nil && err != io.EOF {
		n.t.Fatalf("%s %s: decode response with status %d: %v", method, path, resp.StatusCode, err)
	}
	return resp.StatusCode, reply
}

// formatResponse returns a line for the object at path in body, or for each object if there is a
// list. A line has those of the fields that are not empty. An error has only its status code.
func formatResponse(status int, body any, path string, fields []string) (lines []string) {
	if status >= http.StatusBadRequest {
		return []string{fmt.Sprint("status ", status)}
	}
	selected := jsonAt(body, path)
	objects, isList := selected.([]any)
	if !isList {
		objects = []any{selected}
	}
	for _, object := range objects {
		var pairs []string
		for _, field := range fields {
			value, _ := json.Marshal(jsonAt(object, field)) // it was decoded from JSON
			if !slices.Contains([]string{"null", "false", `""`, "0", "[]"}, string(value)) {
				pairs = append(pairs, field+"="+string(value))
			}
		}
		lines = append(lines, cmp.Or(strings.Join(pairs, " "), "empty"))
	}
	return lines
}

// jsonAt returns the value at a path such as "domain.name", or nil. The path "." is v itself.
func jsonAt(v any, path string) any {
	for _, name := range strings.FieldsFunc(path, func(r rune) bool { return r == '.' }) {
		object, _ := v.(map[string]any)
		v = object[name]
	}
	return v
}

// checkSignatures repeats the key requests that have returned keys. It signs a message with each
// key, and verifies it as a receiver would.
func (n *simulatedNode) checkSignatures(exchanges []exchange, pastedZone string) {
	n.t.Helper()
	options := &dkim.VerifyOptions{LookupTXT: n.newResolver(pastedZone)}
	keyRequest := regexp.MustCompile(`^api root GET /v1/dkim/(\S+)\?tenant=(\S+) `)
	verified := map[string]bool{} // by fingerprint and name
	for _, e := range exchanges {
		m := keyRequest.FindStringSubmatch(e.question)
		if m == nil || len(e.answer) == 0 || !strings.Contains(e.answer[0], "selector=") {
			continue
		}
		from, tenant := m[1], m[2]
		doc, err := n.client.GetSigningKeys(n.t.Context(), tenant, from)
		if err != nil || len(doc.Selectors) == 0 {
			n.t.Errorf("GetSigningKeys(%q, %q) = %d keys, %v, want some", tenant, from, len(doc.Selectors), err)
		}
		for _, k := range doc.Selectors {
			id := k.Fingerprint + k.Selector + k.Domain
			if verified[id] {
				continue
			}
			verified[id] = true
			if err := signAndVerify(k, from, options); err != nil {
				n.t.Errorf("mail from %s with key %s of %s: %v", from, k.Selector, k.Domain, err)
			}
		}
	}
	if len(verified) == 0 {
		n.t.Error("no key request has returned a key")
	}
}

func signAndVerify(k api.SigningKey, from string, options *dkim.VerifyOptions) error {
	pair, err := keys.ParsePrivate(string(k.PrivateKey))
	if err != nil {
		return err
	}
	var signed bytes.Buffer
	message := strings.NewReader("From: news@" + from + "\r\n\r\nHello\r\n")
	err = dkim.Sign(&signed, message, &dkim.SignOptions{Domain: k.Domain, Selector: k.Selector, Signer: pair.Signer()})
	if err != nil {
		return err
	}
	results, err := dkim.VerifyWithOptions(&signed, options)
	if err != nil {
		return err
	}
	return results[0].Err
}

// newResolver returns a function that looks up a key as a receiver would, if all customers have the
// CNAMEs that they were told to add, and still have the keys in the file pastedZone.
func (n *simulatedNode) newResolver(pastedZone string) func(name string) ([]string, error) {
	aliases := map[string]string{}
	for d, err := range n.client.ListDomains(n.t.Context(), api.DomainFilter{AllTenants: true}) {
		must(n.t, err)
		for _, r := range d.Records {
			if r.Type == "CNAME" {
				aliases[r.Name] = r.Value
			}
		}
	}
	customers, err := os.Open(pastedZone)
	must(n.t, err)
	defer customers.Close()
	pasted := map[string][]dns.RR{}
	parser := dns.NewZoneParser(customers, ".", "")
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		pasted[rr.Header().Name] = []dns.RR{rr}
	}
	must(n.t, parser.Err())
	return func(name string) (texts []string, _ error) {
		records, ok := pasted[name+"."]
		if !ok {
			records = n.query(cmp.Or(aliases[name], name), dns.TypeTXT).Answer
		}
		for _, rr := range records {
			if txt, ok := rr.(*dns.TXT); ok {
				texts = append(texts, strings.Join(txt.Txt, ""))
			}
		}
		return texts, nil
	}
}

// detailsPath returns the path at which the API describes a tenant's domain.
func (n *simulatedNode) detailsPath(tenant, name string) string {
	n.t.Helper()
	for d, err := range n.client.ListDomains(n.t.Context(), api.DomainFilter{Tenant: tenant}) {
		must(n.t, err)
		if d.Name == name {
			return "/v1/domains/" + d.ID + "/details"
		}
	}
	n.t.Fatalf("tenant %s has no domain %s", tenant, name)
	return ""
}

// checkKeysAreGone checks that the node serves none of the public keys that pattern captures in the
// answers to the questions that contain substr.
func (n *simulatedNode) checkKeysAreGone(exchanges []exchange, substr, pattern string) {
	n.t.Helper()
	stolenKey := regexp.MustCompile(pattern)
	var stolen []string
	for _, e := range exchanges {
		if !strings.Contains(e.question, substr) {
			continue
		}
		for _, m := range stolenKey.FindAllStringSubmatch(strings.Join(e.answer, "\n"), -1) {
			stolen = append(stolen, m[1])
		}
	}
	if len(stolen) == 0 {
		n.t.Errorf("no answer to a question with %q matches %s", substr, pattern)
	}
	for _, e := range exchanges {
		name, ok := strings.CutPrefix(e.question, "dns ")
		if !ok {
			continue
		}
		for _, rr := range n.query(name, dns.TypeTXT).Answer {
			if txt, ok := rr.(*dns.TXT); ok && slices.Contains(stolen, strings.Join(txt.Txt, "")) {
				n.t.Errorf("%s still has a leaked key", name)
			}
		}
	}
}
