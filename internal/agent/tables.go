package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"authd/api"
)

// A lookupTable is a file in which a mail server looks up keys. In a list of tables, later ones
// refer to earlier ones.
type lookupTable struct {
	name string
	// linesByFirstWord holds the lines by their first word. They are written in the order of the
	// keys in lineOrder or, if that is nil, in sorted order.
	linesByFirstWord map[string]string
	lineOrder        []string
	// referencedByLaterTable is set if a later table refers to these lines.
	referencedByLaterTable bool
}

// render returns the contents of the table's file. It appends the lines in kept that the table no
// longer has, because the old version of a later table may still refer to them.
func (t lookupTable) render(kept map[string]string) []byte {
	var b strings.Builder
	b.WriteString("# authd agent writes this file.\n")
	order := t.lineOrder
	if order == nil {
		order = slices.Sorted(maps.Keys(t.linesByFirstWord))
	}
	for _, word := range order {
		b.WriteString(t.linesByFirstWord[word] + "\n")
	}
	for _, word := range slices.Sorted(maps.Keys(kept)) {
		if _, ok := t.linesByFirstWord[word]; !ok {
			b.WriteString(kept[word] + "\n")
		}
	}
	return []byte(b.String())
}

// parseTableLines returns the lines of a rendered table, by their first word.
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

// tableFormats maps each output format to the function that builds its tables. The fallback,
// [api.NoKeyRejectMail] or [api.NoKeyDeferMail], applies to mail that matches no item. keyPath
// returns the path of a private key.
var tableFormats = map[string]func(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable{
	"opendkim": openDKIMTables,
	"exim":     eximTables,
	"pem":      pemTables,
}

// reasonKeyNotInFiles is the NoKeyAction of a domain that has keys which are not in the files. Its
// mail is deferred, even if a parent domain's key could sign it.
const reasonKeyNotInFiles = "owed"

// feedItemsForTables returns the items to write to the tables. A mail server uses the item with the
// closest name, so a parent domain's refusal is copied to its subdomains. An internationalized name
// appears in both its ASCII and Unicode forms, because From: may use either.
func feedItemsForTables(from map[string]lookupTableDomain) (items []api.FromDomainKeys) {
	for _, name := range slices.Sorted(maps.Keys(from)) {
		item := from[name].FromDomainKeys
		parentSigns := false
		for _, n, ok := strings.Cut(name, "."); ok; _, n, ok = strings.Cut(n, ".") {
			parentSigns = parentSigns || len(from[n].Selectors) > 0
			if from[n].NoKeyAction == api.NoKeyRejectMail {
				item.NoKeyAction = api.NoKeyRejectMail
			}
		}
		switch {
		case item.NoKeyAction == api.NoKeyRejectMail:
			item.Selectors = nil
		case item.NoKeyAction == api.NoKeyDeferMail && parentSigns && !item.UsesImportedKey:
			continue
		case len(item.Selectors) == 0:
			item.NoKeyAction = api.NoKeyDeferMail
		}
		items = append(items, item)
		item.From, _ = idna.Lookup.ToUnicode(name)
		if item.From != name {
			items = append(items, item)
		}
	}
	return items
}

// openDKIMTables returns a KeyTable and a SigningTable (of type refile). A key is named after its
// From: domain, so a rotation changes only the KeyTable. OpenDKIM signs all mail with one
// algorithm, so only RSA keys are listed.
//
// OpenDKIM defers mail whose key it cannot read, so all mail that must wait is mapped to a key
// without a file. OpenDKIM cannot reject mail from a subdomain while signing mail from its parent,
// so that mail is deferred too.
func openDKIMTables(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable {
	const noKeyName = "no-key"
	keyTable := lookupTable{name: "KeyTable", linesByFirstWord: map[string]string{}, referencedByLaterTable: true}
	signingTable := lookupTable{name: "SigningTable", linesByFirstWord: map[string]string{}}
	keyTable.linesByFirstWord[noKeyName] = fmt.Sprintf("%s %s:%s:%s", noKeyName, noKeyName, noKeyName, keyPath(noKeyName, noKeyName))
	addSigningLine := func(pattern, name string) {
		line := pattern + " " + name
		signingTable.linesByFirstWord[line] = line
		signingTable.lineOrder = append(signingTable.lineOrder, line)
	}
	// OpenDKIM uses the first matching line, so exact names precede wildcards, and longer names
	// precede shorter ones.
	items = slices.Clone(items)
	slices.SortStableFunc(items, func(a, b api.FromDomainKeys) int { return strings.Count(b.From, ".") - strings.Count(a.From, ".") })
	// With MultipleSignatures, OpenDKIM uses all matching lines instead of the first. See
	// docs/signing.md.
	multipleSignatures := false
	for _, pattern := range []string{"*@", "*@*."} {
		for _, from := range items {
			hasKey := false
			for _, s := range from.Selectors {
				if s.Algorithm != "rsa" {
					continue
				}
				name := from.From
				if s.Domain != from.SigningDomain {
					name += "/" + s.Domain // the platform's own signature
					multipleSignatures = true
				}
				keyTable.linesByFirstWord[name] = fmt.Sprintf("%s %s:%s:%s", name, s.Domain, s.Selector, keyPath(s.Domain, s.Selector))
				addSigningLine(pattern+from.From, name)
				hasKey = true
			}
			if !hasKey {
				addSigningLine(pattern+from.From, noKeyName)
			}
		}
	}
	if fallback == api.NoKeyDeferMail && !multipleSignatures {
		addSigningLine("*", noKeyName)
	}
	return []lookupTable{keyTable, signingTable}
}

// eximTables returns two files for Exim's lsearch. One maps a signing domain to its selectors. The
// other maps a From: domain to its signing domains, or to "reject" or "defer". Exim derives the
// key's path from the domain and selector.
func eximTables(items []api.FromDomainKeys, fallback string, _ func(domain, selector string) string) []lookupTable {
	selectors := lookupTable{name: "selectors", linesByFirstWord: map[string]string{}, referencedByLaterTable: true}
	domains := lookupTable{name: "domains", linesByFirstWord: map[string]string{}}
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
			selectors.linesByFirstWord[domain+":"] = domain + ": " + strings.Join(list, " : ")
		}
		value := strings.Join(order, " : ")
		if len(order) == 0 {
			value = from.NoKeyAction
		}
		domains.linesByFirstWord[from.From+":"] = from.From + ": " + value
		domains.linesByFirstWord["*."+from.From+":"] = "*." + from.From + ": " + value
	}
	domains.linesByFirstWord["*:"] = "*: " + fallback
	return []lookupTable{selectors, domains}
}

// pemTables returns one table for custom programs. Each line has a From: domain, followed either by
// the d= domain, selector, algorithm and key path, or by "reject" or "defer".
func pemTables(items []api.FromDomainKeys, fallback string, keyPath func(domain, selector string) string) []lookupTable {
	t := lookupTable{name: "keys.txt", linesByFirstWord: map[string]string{}}
	add := func(words ...string) {
		line := strings.Join(words, " ")
		t.linesByFirstWord[line] = line
	}
	for _, from := range items {
		for _, s := range from.Selectors {
			add(from.From, s.Domain, s.Selector, s.Algorithm, keyPath(s.Domain, s.Selector))
		}
		if len(from.Selectors) == 0 {
			add(from.From, from.NoKeyAction)
		}
	}
	add("*", fallback)
	return []lookupTable{t}
}
