package cli

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"

	"authd/api"
	"authd/mailauth"
	"authd/zone"
)

// An answerComparison is the result of querying two name servers for the targets in an import file.
type answerComparison struct {
	NumQueries  int                `json:"query_count"`
	Differences []answerDifference `json:"differences"`
}

// An answerDifference is a query that the old name server and authd answer differently.
type answerDifference struct {
	ImportFileLine  int    `json:"line"`
	Domain          string `json:"domain"`
	Name            string `json:"name"`
	Type            string `json:"type"`
	OldServerAnswer string `json:"old_server_answer"`
	AuthdAnswer     string `json:"authd_answer"`
}

// compareAnswers queries the old name server and an authd node for every target in rows.
func (c *domainImportCmd) compareAnswers(s *session, rows []api.ImportItem) (out answerComparison, err error) {
	oldAddr, err := addDefaultDNSPort(c.CompareWith)
	if err != nil {
		return out, fmt.Errorf("--compare-with: %w", err)
	}
	ownAddr, err := addDefaultDNSPort(c.CompareNode)
	if c.CompareNode == "" {
		ownAddr, err = dnsAddrFromAPIAddr(s.addr)
	}
	if err != nil {
		return out, fmt.Errorf("--compare-node: %w", err)
	}
	var questions []zone.Question
	var questionRows []*api.ImportItem
	for i := range rows {
		list, err := questionsForCNAMETargets(rows[i].CNAMETargets)
		if err != nil {
			return out, fmt.Errorf("line %d: %w", rows[i].Line, err)
		}
		for _, q := range list {
			questions = append(questions, q)
			questionRows = append(questionRows, &rows[i])
		}
	}
	if len(questions) == 0 {
		return out, fmt.Errorf("%s has no targets to compare: list the customers' CNAMEs in the column cname_targets",
			c.File)
	}
	client := zone.NewClient(nil)
	defer client.Close()
	diffs, err := client.Compare(s.Ctx, oldAddr, ownAddr, questions)
	if err != nil {
		return out, hintError{err, "check that --compare-with is the old name server and --compare-node is an authd name server, and include the port if it is not 53"}
	}
	out = answerComparison{NumQueries: len(questions), Differences: []answerDifference{}}
	for _, d := range diffs {
		q, r := questions[d.Index], questionRows[d.Index]
		if q.Type == zone.TypeTXT && isCompatibleDKIMRecord(d.Old, d.New) {
			continue
		}
		out.Differences = append(out.Differences,
			answerDifference{r.Line, r.Domain, q.Name.Host(), q.Type.String(), d.Old, d.New})
	}
	return out, nil
}

func printComparison(w io.Writer, c *answerComparison) {
	if len(c.Differences) == 0 {
		fmt.Fprintf(w, "%s compared, no differences\n", pluralize(c.NumQueries, "answer"))
		return
	}
	writeRow(w, "LINE", "NAME", "TYPE", "OLD SERVER", "AUTHD")
	for _, d := range c.Differences {
		writeRow(w, d.ImportFileLine, d.Name, d.Type, truncateMiddle(d.OldServerAnswer), truncateMiddle(d.AuthdAnswer))
	}
}

// truncateMiddle shortens long text by removing its middle. It keeps the end, because public keys
// share a common prefix.
func truncateMiddle(text string) string {
	const maxLen, tailLen = 60, 24
	if len(text) <= maxLen {
		return text
	}
	return text[:maxLen-tailLen] + "…" + text[len(text)-tailLen:]
}

// questionsForCNAMETargets returns the DNS questions that mail receivers and link clicks generate
// for the CNAME targets in t.
func questionsForCNAMETargets(t *api.CNAMETargets) (list []zone.Question, err error) {
	if t == nil {
		return nil, nil
	}
	add := func(host string, types ...zone.Type) {
		if host == "" || err != nil {
			return
		}
		var n zone.Name
		if n, err = zone.ParseHost(host); err != nil {
			err = fmt.Errorf("cname_targets: %w", err)
			return
		}
		for _, qtype := range types {
			list = append(list, zone.Question{Name: n, Type: qtype})
		}
	}
	for _, key := range t.DKIM {
		add(key, zone.TypeTXT)
	}
	add(t.Bounce, zone.TypeMX, zone.TypeTXT)
	add(t.Tracking, zone.TypeA, zone.TypeAAAA)
	return list, err
}

// isCompatibleDKIMRecord reports whether the DKIM record new can replace old. That is the case if
// both have the same public key, regardless of formatting, or if old has no key, because authd may
// already publish the next key there.
func isCompatibleDKIMRecord(old, new string) bool {
	oldKey, oldOK := parseDKIMPublicKey(old)
	newKey, newOK := parseDKIMPublicKey(new)
	return oldOK && newOK && (oldKey == "" || oldKey == newKey)
}

// parseDKIMPublicKey returns the p= tag of a DKIM record without white space, or "" if the key is
// revoked or there is no record. For any other text, ok is false.
func parseDKIMPublicKey(text string) (key string, ok bool) {
	key, ok = mailauth.DKIMKeyTag(text)
	return key, ok || text == zone.NoRecords
}

// addDefaultDNSPort returns the address of a name server as host:port, using port 53 if it has
// none.
func addDefaultDNSPort(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = strings.Trim(address, "[]"), "53"
	}
	if host == "" || strings.ContainsAny(host+port, "/ ") {
		return "", fmt.Errorf("%q is not a valid name server address, such as 192.0.2.53", truncateInput(address))
	}
	return net.JoinHostPort(host, port), nil
}

// dnsAddrFromAPIAddr returns port 53 on the host of the first API address in the comma-separated
// list addr. A Unix socket maps to 127.0.0.1.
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
		return "", fmt.Errorf("API address %q has no host: specify the address of an authd name server",
			truncateInput(addr))
	}
	return net.JoinHostPort(u.Hostname(), "53"), nil
}

// truncateInput shortens user input for use in an error message.
func truncateInput(text string) string {
	const maxLen = 100
	if len(text) > maxLen {
		return text[:maxLen] + "…"
	}
	return text
}
