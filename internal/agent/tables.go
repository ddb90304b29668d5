package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"authd/api"
)

// table is a file that a mail server reads. Later tables refer to earlier ones.
type table struct {
	name string
	// lines, by their first word. Order is that of the words, unless sorted is set.
	lines  map[string]string
	sorted []string
	// named says that a later table refers to these lines.
	named bool
}

// text is the table as it is in the file, with lines that an earlier one still needs.
func (t table) text(kept map[string]string) []byte {
	var b strings.Builder
	b.WriteString("# authd agent writes this file.\n")
	order := t.sorted
	if order == nil {
		order = slices.Sorted(maps.Keys(t.lines))
	}
	for _, word := range order {
		b.WriteString(t.lines[word] + "\n")
	}
	for _, word := range slices.Sorted(maps.Keys(kept)) {
		if _, ok := t.lines[word]; !ok {
			b.WriteString(kept[word] + "\n")
		}
	}
	return []byte(b.String())
}

// readLines reads what text wrote.
func readLines(text []byte) map[string]string {
	lines := map[string]string{}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		if word, _, ok := strings.Cut(line, " "); ok && word != "#" {
			lines[word] = line
		}
	}
	return lines
}

// formats are the tables of each kind of mail server. rest says what to do with mail that no item fits: api.NoKeyRefuse or
// api.NoKeyDelay. key is the path of a private key.
var formats = map[string]func(all []api.FromDomainKeys, rest string, key func(domain, selector string) string) []table{
	"opendkim": openDKIMTables,
	"exim":     eximTables,
	"pem":      pemTables,
}

// keyOwed is the NoKey of a domain whose keys the files do not have, although the nodes name some. Its mail waits, also if
// the key of a name above it would fit.
const keyOwed = "owed"

// lines are the items that tables need. A mail server takes the item with the closest name. So what an item says about names
// below it is also in theirs. International names are there in both forms, as people write them into From:.
func lines(from map[string]signer) (all []api.FromDomainKeys) {
	for _, name := range slices.Sorted(maps.Keys(from)) {
		item := from[name].FromDomainKeys
		above := false // a name above it signs
		for _, n, ok := strings.Cut(name, "."); ok; _, n, ok = strings.Cut(n, ".") {
			above = above || len(from[n].Selectors) > 0
			if from[n].NoKey == api.NoKeyReject {
				item.NoKey = api.NoKeyReject
			}
		}
		switch {
		case item.NoKey == api.NoKeyReject:
			item.Selectors = nil
		case item.NoKey == api.NoKeyDelay && above && !item.Imported:
			continue
		case len(item.Selectors) == 0:
			item.NoKey = api.NoKeyDelay
		}
		all = append(all, item)
		if item.From, _ = idna.Lookup.ToUnicode(name); item.From != name {
			all = append(all, item)
		}
	}
	return all
}

// openDKIMTables are a KeyTable and a SigningTable (refile). A key has the name of the domain in From:, which never
// changes. So a rotation changes the KeyTable alone. OpenDKIM signs all mail with one algorithm, so it gets RSA keys.
//
// OpenDKIM delays mail whose key it cannot read. So a key without a file stands for all mail that has to wait. OpenDKIM
// cannot refuse mail from one name and sign that from the name above it. Such mail waits, too.
func openDKIMTables(all []api.FromDomainKeys, rest string, key func(domain, selector string) string) []table {
	const none = "no-key"
	names, signing := table{name: "KeyTable", lines: map[string]string{}, named: true}, table{name: "SigningTable", lines: map[string]string{}}
	names.lines[none] = fmt.Sprintf("%s %s:%s:%s", none, none, none, key(none, none))
	sign := func(pattern, name string) {
		line := pattern + " " + name
		signing.lines[line] = line
		signing.sorted = append(signing.sorted, line)
	}
	// The first line that fits is used: whole names before patterns, and long names before short ones.
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b api.FromDomainKeys) int { return strings.Count(b.From, ".") - strings.Count(a.From, ".") })
	many := false // OpenDKIM uses all lines that fit, and not the first one: see MultipleSignatures in docs/signing.md
	for _, pattern := range []string{"*@", "*@*."} {
		for _, from := range all {
			signs := false
			for _, s := range from.Selectors {
				if s.Algorithm != "rsa" {
					continue
				}
				name := from.From
				if s.Domain != from.Domain {
					name += "/" + s.Domain // the platform's own signature
					many = true
				}
				names.lines[name] = fmt.Sprintf("%s %s:%s:%s", name, s.Domain, s.Selector, key(s.Domain, s.Selector))
				sign(pattern+from.From, name)
				signs = true
			}
			if !signs {
				sign(pattern+from.From, none)
			}
		}
	}
	if rest == api.NoKeyDelay && !many {
		sign("*", none)
	}
	return []table{names, signing}
}

// eximTables are two files for lsearch: the selectors of a domain that signs, and the domains that sign for a From:
// domain. Exim finds the key by both. In the place of domains, there may be "refuse" or "delay".
func eximTables(all []api.FromDomainKeys, rest string, _ func(domain, selector string) string) []table {
	selectors, domains := table{name: "selectors", lines: map[string]string{}, named: true}, table{name: "domains", lines: map[string]string{}}
	for _, from := range all {
		by := map[string][]string{}
		var order []string
		for _, s := range from.Selectors {
			if by[s.Domain] == nil {
				order = append(order, s.Domain)
			}
			by[s.Domain] = append(by[s.Domain], s.Selector)
		}
		for domain, list := range by {
			selectors.lines[domain+":"] = domain + ": " + strings.Join(list, " : ")
		}
		value := strings.Join(order, " : ")
		if len(order) == 0 {
			value = from.NoKey
		}
		domains.lines[from.From+":"] = from.From + ": " + value
		domains.lines["*."+from.From+":"] = "*." + from.From + ": " + value
	}
	domains.lines["*:"] = "*: " + rest
	return []table{selectors, domains}
}

// pemTables is one file for programs of your own: From: domain, d=, selector, algorithm, path of the key. Or From: domain,
// and "refuse" or "delay".
func pemTables(all []api.FromDomainKeys, rest string, key func(domain, selector string) string) []table {
	t := table{name: "keys.txt", lines: map[string]string{}}
	add := func(words ...string) {
		line := strings.Join(words, " ")
		t.lines[line] = line
	}
	for _, from := range all {
		for _, s := range from.Selectors {
			add(from.From, s.Domain, s.Selector, s.Algorithm, key(s.Domain, s.Selector))
		}
		if len(from.Selectors) == 0 {
			add(from.From, from.NoKey)
		}
	}
	add("*", rest)
	return []table{t}
}
