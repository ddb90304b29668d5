package cli

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"

	"authd/api"
	"authd/zone"
)

// comparison is what two name servers answer for the targets of an import file.
type answerComparison struct {
	Compared    int                `json:"compared"` // questions
	Differences []answerDifference `json:"differences"`
}

// answersDiffer is a question that the old name server answers differently from ours.
type answerDifference struct {
	Line   int    `json:"line"`
	Domain string `json:"domain"`
	Name   string `json:"name"`
	Type   string `json:"type"`
	Old    string `json:"old"`
	New    string `json:"new"`
}

// compare asks the old name server and one of ours for all targets in the file.
func (c *domainImportCmd) compareAnswers(s *session, rows []api.ImportItem) error {
	oldAddr, err := addDefaultDNSPort(c.CompareWith)
	if err != nil {
		return fmt.Errorf("--compare-with: %w", err)
	}
	ownAddr, err := addDefaultDNSPort(c.CompareNode)
	if c.CompareNode == "" {
		ownAddr, err = dnsAddrFromAPIAddr(s.addr)
	}
	if err != nil {
		return fmt.Errorf("--compare-node: %w", err)
	}
	var questions []zone.Question
	var questionRows []*api.ImportItem
	for i := range rows {
		list, err := targetQuestions(rows[i].Targets)
		if err != nil {
			return fmt.Errorf("line %d: %w", rows[i].Line, err)
		}
		for _, q := range list {
			questions, questionRows = append(questions, q), append(questionRows, &rows[i])
		}
	}
	if len(questions) == 0 {
		return fmt.Errorf("%s has no targets to compare: name the customers' CNAMEs in the column targets", c.File)
	}
	client := zone.NewClient(nil)
	defer client.Close()
	diffs, err := client.Compare(s.Ctx, oldAddr, ownAddr, questions)
	if err != nil {
		return hintError{err, "does a name server answer there? --compare-with names the old one, and --compare-node ours, with its port if that is not 53"}
	}
	out := answerComparison{Compared: len(questions), Differences: []answerDifference{}}
	for _, d := range diffs {
		q, r := questions[d.Index], questionRows[d.Index]
		if q.Type == zone.TypeTXT && isCompatibleDKIMRecord(d.Old, d.New) {
			continue
		}
		out.Differences = append(out.Differences, answerDifference{r.Line, r.Domain, q.Name.Host(), q.Type.String(), d.Old, d.New})
	}
	if err := s.printTable(out, func(w io.Writer) { printComparison(w, &out) }); err != nil {
		return err
	}
	if n := len(out.Differences); n > 0 {
		return fmt.Errorf("%d of %s differ", n, pluralize(out.Compared, "answer"))
	}
	return nil
}

func printComparison(w io.Writer, c *answerComparison) {
	if len(c.Differences) == 0 {
		fmt.Fprintf(w, "%s, all the same\n", pluralize(c.Compared, "answer"))
		return
	}
	writeRow(w, "LINE", "NAME", "TYPE", "OLD SERVER", "AUTHD")
	for _, d := range c.Differences {
		writeRow(w, d.Line, d.Name, d.Type, truncateMiddle(d.Old), truncateMiddle(d.New))
	}
}

// clipMiddle shortens a text in its middle: public keys differ at their ends.
func truncateMiddle(text string) string {
	const maxLen, tailLen = 60, 24
	if len(text) <= maxLen {
		return text
	}
	return text[:maxLen-tailLen] + "…" + text[len(text)-tailLen:]
}

// targetQuestions are what receivers and recipients ask of targets.
func targetQuestions(t *api.NewTargets) (list []zone.Question, err error) {
	if t == nil {
		return nil, nil
	}
	add := func(host string, types ...zone.Type) {
		if host == "" || err != nil {
			return
		}
		var n zone.Name
		if n, err = zone.ParseHost(host); err != nil {
			err = fmt.Errorf("targets: %w", err)
			return
		}
		for _, qtype := range types {
			list = append(list, zone.Question{Name: n, Type: qtype})
		}
	}
	for _, key := range t.Keys {
		add(key, zone.TypeTXT)
	}
	add(t.Bounce, zone.TypeMX, zone.TypeTXT)
	add(t.Tracking, zone.TypeA, zone.TypeAAAA)
	return list, err
}

// sameKey says whether two answers have the same public key, however it is written. Where the old server
// has none, authd may already have the next one.
func isCompatibleDKIMRecord(old, new string) bool {
	oldKey, newKey := parseDKIMPublicKey(old), parseDKIMPublicKey(new)
	return oldKey != notDKIMRecord && newKey != notDKIMRecord && (oldKey == "" || oldKey == newKey)
}

const notDKIMRecord = "-"

// publicKeyIn is the tag p= of a DKIM record; empty: there is no key, notDKIM: it is no such record.
func parseDKIMPublicKey(text string) string {
	for tag := range strings.SplitSeq(text, ";") {
		if value, ok := strings.CutPrefix(strings.TrimSpace(tag), "p="); ok {
			return strings.Join(strings.Fields(value), "")
		}
	}
	if text == zone.NoRecords {
		return ""
	}
	return notDKIMRecord
}

// withPort is the address of a name server, with port 53 where none is given.
func addDefaultDNSPort(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = strings.Trim(address, "[]"), "53"
	}
	if host == "" || strings.ContainsAny(host+port, "/ ") {
		return "", fmt.Errorf("%q is not the address of a name server: want one such as 192.0.2.53", truncateInput(address))
	}
	return net.JoinHostPort(host, port), nil
}

// dnsAddressOf is where a node answers DNS, if that is the usual port beside its API.
func dnsAddrFromAPIAddr(addr string) (string, error) {
	addr, _, _ = strings.Cut(addr, ",")
	if strings.HasPrefix(addr, "unix:") {
		return "127.0.0.1:53", nil
	}
	if !strings.Contains(addr, "://") {
		addr = "https://" + addr
	}
	u, err := url.Parse(addr)
	if err != nil || u.Hostname() == "" {
		return "", fmt.Errorf("%q names no host: give the address of one of our name servers", truncateInput(addr))
	}
	return net.JoinHostPort(u.Hostname(), "53"), nil
}

// bounded is the beginning of an input, for messages.
func truncateInput(text string) string {
	const maxLen = 100
	if len(text) > maxLen {
		return text[:maxLen] + "…"
	}
	return text
}
