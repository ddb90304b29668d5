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
type comparison struct {
	Compared    int             `json:"compared"` // questions
	Differences []answersDiffer `json:"differences"`
}

// answersDiffer is a question that the old name server answers differently from ours.
type answersDiffer struct {
	Line   int    `json:"line"`
	Domain string `json:"domain"`
	Name   string `json:"name"`
	Type   string `json:"type"`
	Old    string `json:"old"`
	New    string `json:"new"`
}

// compare asks the old name server and one of ours for all targets in the file.
func (c *domainImportCmd) compare(s *session, rows []api.ImportItem) error {
	old, err := withPort(c.CompareWith)
	if err != nil {
		return fmt.Errorf("--compare-with: %w", err)
	}
	own, err := withPort(c.CompareNode)
	if c.CompareNode == "" {
		own, err = dnsAddressOf(s.addr)
	}
	if err != nil {
		return fmt.Errorf("--compare-node: %w", err)
	}
	var questions []zone.Question
	var of []*api.ImportItem
	for i := range rows {
		list, err := targetQuestions(rows[i].Targets)
		if err != nil {
			return fmt.Errorf("line %d: %w", rows[i].Line, err)
		}
		for _, q := range list {
			questions, of = append(questions, q), append(of, &rows[i])
		}
	}
	if len(questions) == 0 {
		return fmt.Errorf("%s has no targets to compare: name the customers' CNAMEs in the column targets", c.File)
	}
	client := zone.NewClient(nil)
	defer client.Close()
	differ, err := client.Compare(s.Ctx, old, own, questions)
	if err != nil {
		return hinted{err, "does a name server answer there? --compare-with names the old one, and --compare-node ours, with its port if that is not 53"}
	}
	out := comparison{Compared: len(questions), Differences: []answersDiffer{}}
	for _, d := range differ {
		q, r := questions[d.Index], of[d.Index]
		if q.Type == zone.TypeTXT && sameKey(d.Old, d.New) {
			continue
		}
		out.Differences = append(out.Differences, answersDiffer{r.Line, r.Domain, q.Name.Host(), q.Type.String(), d.Old, d.New})
	}
	if err := s.show(out, func(w io.Writer) { printComparison(w, &out) }); err != nil {
		return err
	}
	if n := len(out.Differences); n > 0 {
		return fmt.Errorf("%d of %s differ", n, plural(out.Compared, "answer"))
	}
	return nil
}

func printComparison(w io.Writer, c *comparison) {
	if len(c.Differences) == 0 {
		fmt.Fprintf(w, "%s, all the same\n", plural(c.Compared, "answer"))
		return
	}
	row(w, "LINE", "NAME", "TYPE", "OLD SERVER", "AUTHD")
	for _, d := range c.Differences {
		row(w, d.Line, d.Name, d.Type, clipMiddle(d.Old), clipMiddle(d.New))
	}
}

// clipMiddle shortens a text in its middle: public keys differ at their ends.
func clipMiddle(text string) string {
	const most, end = 60, 24
	if len(text) <= most {
		return text
	}
	return text[:most-end] + "…" + text[len(text)-end:]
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
		for _, of := range types {
			list = append(list, zone.Question{Name: n, Type: of})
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
func sameKey(old, new string) bool {
	was, is := publicKeyIn(old), publicKeyIn(new)
	return was != notDKIM && is != notDKIM && (was == "" || was == is)
}

const notDKIM = "-"

// publicKeyIn is the tag p= of a DKIM record; empty: there is no key, notDKIM: it is no such record.
func publicKeyIn(text string) string {
	for tag := range strings.SplitSeq(text, ";") {
		if value, ok := strings.CutPrefix(strings.TrimSpace(tag), "p="); ok {
			return strings.Join(strings.Fields(value), "")
		}
	}
	if text == zone.NoRecords {
		return ""
	}
	return notDKIM
}

// withPort is the address of a name server, with port 53 where none is given.
func withPort(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = strings.Trim(address, "[]"), "53"
	}
	if host == "" || strings.ContainsAny(host+port, "/ ") {
		return "", fmt.Errorf("%q is not the address of a name server: want one such as 192.0.2.53", bounded(address))
	}
	return net.JoinHostPort(host, port), nil
}

// dnsAddressOf is where a node answers DNS, if that is the usual port beside its API.
func dnsAddressOf(addr string) (string, error) {
	addr, _, _ = strings.Cut(addr, ",")
	if strings.HasPrefix(addr, "unix:") {
		return "127.0.0.1:53", nil
	}
	if !strings.Contains(addr, "://") {
		addr = "https://" + addr
	}
	u, err := url.Parse(addr)
	if err != nil || u.Hostname() == "" {
		return "", fmt.Errorf("%q names no host: give the address of one of our name servers", bounded(addr))
	}
	return net.JoinHostPort(u.Hostname(), "53"), nil
}

// bounded is the beginning of an input, for messages.
func bounded(text string) string {
	const most = 100
	if len(text) > most {
		return text[:most] + "…"
	}
	return text
}
