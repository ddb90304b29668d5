package dnsdiag

import (
	"context"
	"slices"
	"strings"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// keysLabel is below a domain, with its DKIM keys below it (RFC 6376 section 3.6.2.1).
const keysLabel = "_domainkey"

// forKey says whether receivers look for a DKIM key at a name.
func forKey(n zone.Name) bool { return strings.Contains(n.String(), "."+keysLabel+".") }

// answer is what the servers of a zone answer to one question, as most of them do.
type answer struct {
	dnsprobe.Trace
	most dnsprobe.ServerView
	odd  string // a server that answers something else: "name/address"
}

// answers asks all servers of a zone. Aliases are not followed.
func (w *walk) answers(ctx context.Context, questions []zone.Question) (all []answer, differ bool) {
	traces, err := w.ask.Trace(ctx, dnsprobe.TraceRequest{Questions: questions, OwnZones: []zone.Name{zone.Root}})
	if err != nil {
		return nil, false // the questions have names and types
	}
	for _, t := range traces {
		a := answer{Trace: t}
		best := 0
		for _, v := range t.Views {
			count := 0
			for _, o := range t.Views {
				if o.Equivalent(v) {
					count++
				}
			}
			if count > best {
				a.most, best = v, count
			}
		}
		// Addresses may depend on who asks, and there may be no name between a domain and its keys.
		if t.Question.Type != zone.TypeA && t.Question.Name.FirstLabel() != keysLabel {
			if odd := slices.IndexFunc(t.Views, func(v dnsprobe.ServerView) bool { return !v.Equivalent(a.most) }); odd >= 0 {
				a.odd, differ = t.Views[odd].Server, true
			}
		}
		all = append(all, a)
	}
	return all, differ
}

// lower finds a zone that only some servers delegate.
func (w *walk) lower(ctx context.Context, at, name zone.Name, all []answer, differ bool) (zone.Name, bool) {
	if name == at || len(all) == 0 {
		return "", false
	}
	if asked := all[0].Zone; asked != at && asked.In(at) {
		return asked, true
	}
	if !differ {
		return "", false
	}
	cuts, err := w.ask.ZoneCuts(ctx, dnsprobe.Requester{}, name, at)
	if err != nil || len(cuts) == 0 {
		return "", false
	}
	return cuts[len(cuts)-1], true
}

// records judges what stands at a name. It gives the target of an alias.
func (w *walk) records(ctx context.Context, at dnsprobe.Location, passed []zone.Name) (next zone.Name, more bool) {
	name := passed[len(passed)-1]
	questions := []zone.Question{{Name: name, Type: zone.TypeTXT}, {Name: name, Type: zone.TypeMX}, {Name: name, Type: zone.TypeA}}
	if keys, err := name.Child(keysLabel); err == nil {
		questions = append(questions, zone.Question{Name: keys, Type: zone.TypeTXT})
	}
	all, differ := w.answers(ctx, questions)
	if differ && wait(ctx) {
		all, differ = w.answers(ctx, questions)
	}
	if lower, ok := w.lower(ctx, at.Zone, name, all, differ); ok {
		if at.Zone = lower; !w.zone(ctx, at) {
			return "", false
		}
		all, _ = w.answers(ctx, questions)
	}
	if len(all) == 0 || len(all[0].Views) == 0 {
		return "", false
	}
	for _, a := range all {
		if a.odd != "" {
			server, address, _ := strings.Cut(a.odd, "/")
			w.add(some, "answers_differ", ResponsibleOperator, at.Zone, "Find out why this server has other data. If it is a node of authd: authd status",
				"The name server %s (%s) of %s answers something else for the %s records of %s than most others.",
				strings.TrimSuffix(server, "."), address, at.Zone.Host(), a.Question.Type, a.Question.Name.Host())
			break
		}
	}
	text := all[0].most
	if len(text.Aliases) > 0 {
		w.ok(at.Zone, "%s is an alias (CNAME) of %s.", name.Host(), text.Aliases[0].Host())
		return text.Aliases[0], true
	}
	keys := len(all) > 3 && all[3].most.Outcome != dnsprobe.OutcomeNXDomain // there are some below the name
	nothing := !keys && !slices.ContainsFunc(all, func(a answer) bool { return a.most.Outcome == dnsprobe.OutcomeRecords })
	switch {
	case forKey(passed[0]):
		w.key(at, passed, text)
	case text.Outcome == dnsprobe.OutcomeNXDomain, name != at.Zone && nothing:
		w.missing(at, passed)
	case name == at.Zone && w.zones[at.Zone]:
		w.mail(name, all)
	case keys:
		w.notes = append(w.notes, "DKIM keys were not checked. The DKIM-Signature header of a message names its key: authd check --outside SELECTOR._domainkey."+name.Host())
	}
	return "", false
}

// missing says that there is nothing at the last name of a way.
func (w *walk) missing(at dnsprobe.Location, passed []zone.Name) {
	name := passed[len(passed)-1]
	switch {
	case len(passed) > 1:
		from := passed[len(passed)-2]
		w.add(everybody, "alias_nowhere", ResponsibleOwner, from, "Compare the alias with the record that the platform gave. If they are the same, ask the platform.",
			"%s is an alias of %s, which does not exist.", from.Host(), name.Host())
	case at.Zone == zone.Root:
		w.add(everybody, "not_delegated", ResponsibleOwner, name, "Correct the name.", "There is no top-level domain for %s.", name.Host())
	case at.Zone.NumLabels() == 1:
		w.add(everybody, "not_delegated", ResponsibleOwner, name, "Correct the name, or register the domain.", "Nobody has registered %s.", name.Host())
	default:
		w.add(everybody, "not_delegated", ResponsibleOwner, name, "Add the NS records that the platform gave to the zone "+at.Zone.Host()+".",
			"The zone %s has nothing at %s, so nobody finds it.", at.Zone.Host(), name.Host())
	}
}

// key judges the TXT record in which receivers look for a DKIM key.
func (w *walk) key(at dnsprobe.Location, passed []zone.Name, text dnsprobe.ServerView) {
	name := passed[0].Host()
	const ask = "Ask the platform for the right record. Its staff types: authd check "
	const current = "Let the mail servers sign with a key that is there: authd check "
	_, domain, _ := strings.Cut(name, "."+keysLabel+".")
	switch {
	case text.Outcome == dnsprobe.OutcomeNXDomain && len(passed) > 1:
		w.missing(at, passed)
	case text.Outcome != dnsprobe.OutcomeRecords && w.zones[at.Zone]:
		w.add(everybody, "key_missing", ResponsibleOperator, at.Zone, current+domain, "There is no DKIM key at %s.", name)
	case text.Outcome != dnsprobe.OutcomeRecords:
		w.add(everybody, "key_missing", ResponsibleOwner, passed[0], ask+domain, "There is no DKIM key at %s.", name)
	case len(text.Records) > 1:
		w.add(everybody, "key_doubled", ResponsibleOwner, passed[len(passed)-1], "Remove all but one of them.",
			"There are %d TXT records at %s, and receivers take none of several (RFC 6376 section 3.6.2.2).", len(text.Records), name)
	default:
		var data []byte
		for _, s := range text.Records[0].Strings {
			data = append(append(data, byte(len(s))), s...)
		}
		public, there := publicKey(strings.Join(text.Records[0].Strings, ""))
		switch {
		case !there || zone.CheckRecord(passed[0], zone.TypeTXT, data) != nil:
			w.add(everybody, "key_damaged", ResponsibleOwner, passed[len(passed)-1], "Copy the whole record again.", "The TXT record at %s is no DKIM key, or only a part of one.", name)
		case public == "":
			w.add(everybody, "key_revoked", ResponsibleOperator, at.Zone, current+domain, "The DKIM key at %s was revoked.", name)
		default:
			w.ok(at.Zone, "There is a DKIM key at %s.", name)
		}
	}
}

// publicKey is the p= of a DKIM record (RFC 6376 section 3.6.1).
func publicKey(record string) (p string, there bool) {
	for tag := range strings.SplitSeq(record, ";") {
		if name, value, ok := strings.Cut(tag, "="); ok && strings.TrimSpace(name) == "p" {
			return strings.TrimSpace(value), true
		}
	}
	return "", false
}

// mail judges what a customer's zone on authd has for mail. Its questions are those of records.
func (w *walk) mail(name zone.Name, all []answer) {
	spf := slices.ContainsFunc(all[0].most.Records, func(r dnsprobe.RR) bool { return strings.HasPrefix(strings.Join(r.Strings, ""), "v=spf1") })
	before := len(w.found)
	if len(all) > 3 && all[3].most.Outcome == dnsprobe.OutcomeNXDomain {
		w.add(everybody, "key_missing", ResponsibleOperator, name, "Find out what the first key waits for: authd check "+name.Host(), "%s has no DKIM key, so no mail from it can be verified.", name.Host())
	}
	if !spf {
		w.add(everybody, "spf_missing", ResponsibleOperator, name, "Set the addresses of the domain's pool: authd pool set", "%s has no SPF record, so receivers do not know its mail servers.", name.Host())
	}
	if all[1].most.Outcome != dnsprobe.OutcomeRecords && all[2].most.Outcome != dnsprobe.OutcomeRecords {
		w.add(some, "mx_missing", ResponsibleOperator, name, "Set the mail hosts of the domain's pool: authd pool set", "%s has no MX record, so bounces get lost, and some receivers refuse its mail.", name.Host())
	}
	if len(w.found) == before {
		w.ok(name, "%s has DKIM keys, an SPF record and an MX record.", name.Host())
	}
}
