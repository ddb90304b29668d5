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
type lookupTable struct {
	name string
	// lines, by their first word. Order is that of the words, unless sorted is set.
	lines map[string]string
	order []string
	// named says that a later table refers to these lines.
	isReferenced bool
}

// text is the table as it is in the file, with lines that an earlier one still needs.
func (t lookupTable) render(kept map[string]string) []byte {
	var b strings.Builder
	b.WriteString("# authd agent writes this file.\n")
	order := t.order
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
func parseTableLines(text []byte) map[string]string {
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
var tableFormats = map[string]func(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable{
	"opendkim": openDKIMTables,
	"exim":     eximTables,
	"pem":      pemTables,
}

// keyOwed is the NoKey of a domain whose keys the files do not have, although the nodes name some. Its mail waits, also if
// the key of a name above it would fit.
const noKeyMissing = "owed"

// lines are the items that tables need. A mail server takes the item with the closest name. So what an item says about names
// below it is also in theirs. International names are there in both forms, as people write them into From:.
func tableItems(from map[string]tableDomain) (items []api.FromDomainKeys) {
	for _, name := range slices.Sorted(maps.Keys(from)) {
		item := from[name].FromDomainKeys
		parentSigns := false // a name above it signs
		for _, n, ok := strings.Cut(name, "."); ok; _, n, ok = strings.Cut(n, ".") {
			parentSigns = parentSigns || len(from[n].Selectors) > 0
			if from[n].NoKey == api.NoKeyReject {
				item.NoKey = api.NoKeyReject
			}
		}
		switch {
		case item.NoKey == api.NoKeyReject:
			item.Selectors = nil
		case item.NoKey == api.NoKeyDelay && parentSigns && !item.Imported:
			continue
		case len(item.Selectors) == 0:
			item.NoKey = api.NoKeyDelay
		}
		items = append(items, item)
		if item.From, _ = idna.Lookup.ToUnicode(name); item.From != name {
			items = append(items, item)
		}
	}
	return items
}

// openDKIMTables are a KeyTable and a SigningTable (refile). A key has the name of the domain in From:, which never
// changes. So a rotation changes the KeyTable alone. OpenDKIM signs all mail with one algorithm, so it gets RSA keys.
//
// OpenDKIM delays mail whose key it cannot read. So a key without a file stands for all mail that has to wait. OpenDKIM
// cannot refuse mail from one name and sign that from the name above it. Such mail waits, too.
func openDKIMTables(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable {
	const noKeyName = "no-key"
	keyTable, signingTable := lookupTable{name: "KeyTable", lines: map[string]string{}, isReferenced: true}, lookupTable{name: "SigningTable", lines: map[string]string{}}
	keyTable.lines[noKeyName] = fmt.Sprintf("%s %s:%s:%s", noKeyName, noKeyName, noKeyName, keyPath(noKeyName, noKeyName))
	addSigningLine := func(pattern, name string) {
		line := pattern + " " + name
		signingTable.lines[line] = line
		signingTable.order = append(signingTable.order, line)
	}
	// The first line that fits is used: whole names before patterns, and long names before short ones.
	items = slices.Clone(items)
	slices.SortStableFunc(items, func(a, b api.FromDomainKeys) int { return strings.Count(b.From, ".") - strings.Count(a.From, ".") })
	multipleSignatures := false // OpenDKIM uses all lines that fit, and not the first one: see MultipleSignatures in docs/signing.md
	for _, pattern := range []string{"*@", "*@*."} {
		for _, from := range items {
			hasKey := false
			for _, s := range from.Selectors {
				if s.Algorithm != "rsa" {
					continue
				}
				name := from.From
				if s.Domain != from.Domain {
					name += "/" + s.Domain // the platform's own signature
					multipleSignatures = true
				}
				keyTable.lines[name] = fmt.Sprintf("%s %s:%s:%s", name, s.Domain, s.Selector, keyPath(s.Domain, s.Selector))
				addSigningLine(pattern+from.From, name)
				hasKey = true
			}
			if !hasKey {
				addSigningLine(pattern+from.From, noKeyName)
			}
		}
	}
	if fallback == api.NoKeyDelay && !multipleSignatures {
		addSigningLine("*", noKeyName)
	}
	return []lookupTable{keyTable, signingTable}
}

// eximTables are two files for lsearch: the selectors of a domain that signs, and the domains that sign for a From:
// domain. Exim finds the key by both. In the place of domains, there may be "refuse" or "delay".
func eximTables(items []api.FromDomainKeys, fallback string, _ func(domain, selector string) string) []lookupTable {
	selectors, domains := lookupTable{name: "selectors", lines: map[string]string{}, isReferenced: true}, lookupTable{name: "domains", lines: map[string]string{}}
	for _, from := range items {
		selectorsByDomain := map[string][]string{}
		var order []string
		for _, s := range from.Selectors {
			if selectorsByDomain[s.Domain] == nil {
				order = append(order, s.Domain)
			}
			selectorsByDomain[s.Domain] = append(selectorsByDomain[s.Domain], s.Selector)
		}
		for domain, list := range selectorsByDomain {
			selectors.lines[domain+":"] = domain + ": " + strings.Join(list, " : ")
		}
		value := strings.Join(order, " : ")
		if len(order) == 0 {
			value = from.NoKey
		}
		domains.lines[from.From+":"] = from.From + ": " + value
		domains.lines["*."+from.From+":"] = "*." + from.From + ": " + value
	}
	domains.lines["*:"] = "*: " + fallback
	return []lookupTable{selectors, domains}
}

// pemTables is one file for programs of your own: From: domain, d=, selector, algorithm, path of the key. Or From: domain,
// and "refuse" or "delay".
func pemTables(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable {
	t := lookupTable{name: "keys.txt", lines: map[string]string{}}
	add := func(words ...string) {
		line := strings.Join(words, " ")
		t.lines[line] = line
	}
	for _, from := range items {
		for _, s := range from.Selectors {
			add(from.From, s.Domain, s.Selector, s.Algorithm, keyPath(s.Domain, s.Selector))
		}
		if len(from.Selectors) == 0 {
			add(from.From, from.NoKey)
		}
	}
	add("*", fallback)
	return []lookupTable{t}
}
