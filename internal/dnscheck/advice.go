package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// advise finds out what the customer did with records that are not found, and says what to do. People
// make few mistakes, and make them often, so it looks for each of those.
func (c *checker) advise(ctx context.Context) {
	c.misplaced(ctx)
	c.occupied(ctx)
	c.places(ctx)
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if r.Answer == "" {
			r.Answer, r.found.wildcard = c.standsAt(r.Owner)
		}
		if r.Purpose == state.PurposeWildcard && r.Observed.Status != state.StatusFound && r.Answer != "" {
			r.found.wildcard = c.inheritsWildcard(ctx, r.Owner)
		}
		if r.Purpose == state.PurposeDelegation {
			c.besides(r)
			c.unnamed(r)
		}
		r.Fix, r.Advice = c.advice(r)
	}
	if c.report.Complete() {
		c.leftOver(ctx)
	}
}

// besides tells the NS records of a name apart: what is in place of one says nothing of the others.
func (c *checker) besides(r *Record) {
	there := func(o Record) bool { return slices.Contains(r.found.ours, o.Target) }
	r.BlockedBySibling = r.found.mistake == mistakeServers && there(*r) && slices.ContainsFunc(c.report.Records, func(o Record) bool { return !there(o) })
	r.Answer = strings.Join(slices.DeleteFunc(strings.Split(r.Answer, ", "), func(part string) bool {
		return slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name != r.Target && part == "NS "+s.Name.String() })
	}), ", ")
}

// wanting says whether a record has to be added or changed.
func (r *Record) wanting() bool {
	return r.Observed.Status == state.StatusMissing || r.Observed.Status == state.StatusWrong
}

// inTheWay are the types that an alias or a delegation at their name would hide or end.
var inTheWay = [...]zone.Type{zone.TypeMX, zone.TypeA, zone.TypeAAAA, zone.TypeTXT}

// occupied asks what else stands at the names of records that are missing, if these names exist.
func (c *checker) occupied(ctx context.Context) {
	var questions []zone.Question
	for _, r := range c.report.Records {
		exists := slices.ContainsFunc(c.traces[questionFor(r.CustomerRecord)].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNoData })
		if r.Observed.Status != state.StatusMissing || !exists {
			continue
		}
		for _, t := range inTheWay {
			if q := (zone.Question{Name: r.Owner, Type: t}); !slices.Contains(questions, q) {
				questions = append(questions, q)
			}
		}
	}
	if err := c.request(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true}); err != nil {
		c.report.Failures = append(c.report.Failures, "asking what else is at these names: "+err.Error())
	}
}

// standsAt is what of those types is at a name, for people, and whether that comes from a wildcard.
func (c *checker) standsAt(n zone.Name) (text string, wildcard bool) {
	var parts []string
	for _, t := range inTheWay {
		for _, v := range c.traces[zone.Question{Name: n, Type: t}].Views {
			if v.Outcome == dnsprobe.OutcomeOwnZone && v.Synthesized { // by the customer's own *._domainkey
				continue
			}
			if text := describe(v); text != "" && !slices.Contains(parts, text) {
				parts, wildcard = append(parts, text), wildcard || v.Synthesized
			}
		}
	}
	return strings.Join(parts, ", "), wildcard
}

// advice is what the customer should do about one record, and which part of it that changes; no code: nothing.
// The reader sits at a DNS panel, and may have learnt English at school.
func (c *checker) advice(r *Record) (FixKind, i18n.Message) {
	fix, m := c.remedy(r)
	if c.d.VerifiedAt == 0 && i18n.AdvisesDeletingRecord(m.Code) {
		return FixOther, c.leaveIt(r)
	}
	return fix, m
}

func (c *checker) remedy(r *Record) (FixKind, i18n.Message) {
	zone := c.report.Zone.Host()
	switch {
	case r.found.mistake == mistakeSome:
		return FixWait, i18n.NewMessage("record-partly", "zone", zone)
	case r.Observed.Status == state.StatusFound:
		return "", i18n.Message{}
	case r.found.slip != "":
		return FixName, c.about(r, r.found.slip, "zone", zone, "wrong", c.short(r.found.at))
	case r.Observed.Status == state.StatusUnknown && r.Answer != "" && r.found.wildcard:
		// The broken alias is a wildcard that may serve another vendor. This name has no record.
		return FixAdd, c.about(r, "record-wildcard")
	case r.Observed.Status == state.StatusUnknown && r.Answer != "" && !c.strange(r):
		return FixValue, c.about(r, "value-unreachable")
	case r.Observed.Status == state.StatusUnknown:
		return "", i18n.NewMessage("servers-silent")
	case strings.HasSuffix(r.Answer, "CNAME "+strings.TrimSuffix(r.Value, ".")+"."+c.report.Zone.String()):
		return FixValue, c.about(r, "value-without-dot", "zone", zone)
	case c.typedAsText(r) && !r.hasText(): // the advice for its neighbour changes that one
		return FixAdd, c.about(r, "record-add")
	case c.typedAsText(r):
		return FixType, c.about(r, "type-text")
	}
	if there := c.addThere(r); there.Code != "" {
		return FixOther, there
	}
	if r.found.wildcard && !(strings.HasPrefix(r.Answer, "A") && c.addressed()) { // perhaps the customer has another wildcard there already, and keeps it
		return FixAdd, c.about(r, "record-wildcard")
	}
	if c.strange(r) {
		return FixOther, c.leaveIt(r)
	}
	if fix, code := c.codeFor(r); code != "" {
		return fix, c.about(r, code, "zone", zone)
	}
	switch r.found.mistake {
	case mistakeSpoilt:
		return FixValue, c.about(r, "key-changed", "type", "TXT", "value", c.keyText(r))
	case mistakeCut: // this panel needs the parts that a TXT record has
		return FixValue, c.about(r, "key-cut", "type", "TXT", "value", QuoteTXT(c.keyText(r)))
	case mistakeNoSPF:
		if ours, ok := c.m.PlatformConfig().SPFIncludeName(c.d.Pool); ok {
			code := "spf-beside"
			if c.hasSPF(r.Owner) {
				code = "spf-beside-other"
			}
			return FixOther, c.about(r, code, "type", "TXT", "value", "v=spf1 include:"+ours.Host()+" ~all")
		}
	case mistakeDouble:
		return c.adviseDouble(r)
	case mistakeSecure:
		return FixOther, i18n.NewMessage("ds", "name", r.Owner.Host())
	case mistakeServers:
		return c.adviseServers(r)
	}
	return c.adviseOccupied(r)
}

// codeFor is what to do about mistakes for which a code says it all.
func (c *checker) codeFor(r *Record) (FixKind, string) {
	switch r.found.mistake {
	case mistakeMixed:
		return FixValue, "value-of-another-record"
	case mistakeOld:
		return FixValue, "value-old"
	case mistakeTenant:
		if other, ok := c.m.Domain(r.found.other); ok && other.Tenant == c.d.Tenant {
			return FixValue, "value-of-another-record"
		}
		return FixValue, "value-of-another-account"
	case mistakeEndless:
		return FixValue, "value-endless"
	case mistakeBogus:
		return FixOther, "dnssec"
	case mistakeAlias:
		if r.Target != c.d.Servers[0].Name { // a name has one CNAME record, and the advice for the first of ours changes it
			return FixAdd, "record-add"
		}
		return FixType, "type-alias"
	}
	return "", ""
}

// adviseDouble is about a key beside which another text stands. Until the domain is proven, the customer adds another key, and deletes
// nothing.
func (c *checker) adviseDouble(r *Record) (FixKind, i18n.Message) {
	if c.d.VerifiedAt != 0 {
		code := "taken-other"
		if c.onlyOurKey(r) {
			code = "key-twice"
		}
		return FixOther, c.about(r, code, "type", "TXT", "value", c.keyText(r))
	}
	for i := range c.report.Records {
		o := &c.report.Records[i]
		if text := c.keyText(o); o.Purpose == state.PurposeDKIM && o.Observed.Status == state.StatusMissing && o.Answer == "" && text != "" {
			return FixOther, c.about(o, "key-in-parts", "type", "TXT", "value", QuoteTXT(text))
		}
	}
	return FixOther, c.leaveIt(r)
}

// about is a message about a record, with its name, type and value. pairs come after them, and may replace them.
func (c *checker) about(r *Record, code string, pairs ...string) i18n.Message {
	value := entered(r.Value, c.servers())
	if code == "value-without-dot" {
		value = r.Value // this panel needs the dot
	}
	return i18n.NewMessage(code, append([]string{"type", r.Type, "name", c.short(r.Owner), "value", value}, pairs...)...)
}

// entered is a name as people enter it as a value, at the company that has these name servers. Few DNS panels need the dot at its end.
func entered(name string, servers []string) string {
	if p := providerOf(servers); p != nil && p.NeedsTrailingDot {
		return name
	}
	return strings.TrimSuffix(name, ".")
}

// adviseServers is about a delegation that has name servers of others, too.
func (c *checker) adviseServers(r *Record) (FixKind, i18n.Message) {
	if r.BlockedBySibling {
		return "", i18n.Message{} // the advice is at the other record
	}
	others := make([]string, min(len(r.found.others), maxServers))
	for i := range others {
		others[i] = strings.TrimSuffix(r.found.others[i], ".")
	}
	code, longer := "ns-others", r.Value+c.report.Zone.String()
	if slices.Contains(r.found.ours, r.Target) {
		code = "ns-beside"
	} else if slices.Contains(r.found.others, longer) {
		return FixValue, c.about(r, "value-without-dot", "zone", c.report.Zone.Host(), "wrong", strings.TrimSuffix(longer, "."))
	} else if typed := c.mistyped(r); typed != "" {
		return FixValue, c.about(r, "ns-value", "wrong", strings.TrimSuffix(typed, "."))
	} else if c.onlyOldServers(r) {
		return FixAdd, c.about(r, "record-add")
	}
	return FixOther, c.about(r, code, "others", strings.Join(others, ", "))
}

// mistyped finds the NS record that the customer should change into r; empty: there is none. It names the same name server of ours with
// another ID than the domain's. If nobody else's name servers are there, any of them will do, but each becomes one record of ours.
func (c *checker) mistyped(r *Record) string {
	free, missing := slices.Clone(r.found.others), []string{}
	for _, o := range c.report.Records {
		if slices.Contains(r.found.ours, o.Target) {
			continue
		}
		_, want, _ := strings.Cut(o.Value, ".")
		at := slices.IndexFunc(free, func(other string) bool { _, server, _ := strings.Cut(other, "."); return server == want })
		switch {
		case at < 0:
			missing = append(missing, o.Value)
		case o.Value == r.Value:
			return free[at]
		default:
			free = slices.Delete(free, at, at+1)
		}
	}
	if at := slices.Index(missing, r.Value); at >= 0 && at < len(free) && c.onlyOldServers(r) {
		return free[at]
	}
	return ""
}

// adviseOccupied is about a name where something else stands, or nothing.
func (c *checker) adviseOccupied(r *Record) (FixKind, i18n.Message) {
	mail, delegated := strings.HasPrefix(r.Answer, "MX "), r.Purpose == state.PurposeDelegation
	switch {
	case r.Answer == "" && c.pastes() && r.Purpose == state.PurposeDKIM:
		if text := c.keyText(r); text != "" {
			return FixAdd, c.about(r, "record-add", "type", "TXT", "value", text)
		}
		return FixAdd, i18n.Message{} // there is no key to paste yet
	case r.Answer == "" || r.Observed.Status == state.StatusMissing && delegated && strings.HasPrefix(r.Answer, "NS "):
		return FixAdd, c.about(r, "record-add")
	case mail && delegated:
		return FixOther, i18n.NewMessage("taken-by-mail", "host", r.Owner.Host())
	case mail && r.Purpose != state.PurposeWildcard:
		return FixOther, c.about(r, "taken-bounce-mail", "host", r.Owner.Host())
	case delegated:
		return FixOther, i18n.NewMessage("taken", "host", r.Owner.Host())
	case strings.HasPrefix(r.Answer, "A") && c.proxied():
		return FixOther, c.about(r, "proxy")
	case r.Purpose == state.PurposeWildcard:
		return FixOther, c.about(r, "wildcard-taken")
	}
	return FixOther, c.about(r, "taken-other")
}

// pastes says whether the customer pastes keys, perhaps with a mistake, and has no aliases to them. It is Pastes of the domain, for what
// this check found.
func (c *checker) pastes() bool {
	pasted := false
	for _, r := range c.report.Records {
		switch {
		case r.Purpose != state.PurposeDKIM:
		case r.Observed.Status == state.StatusFound && r.Observed.TXTKeyID == 0:
			return false
		case r.Observed.Status == state.StatusFound, r.found.mistake == mistakeSpoilt, r.found.mistake == mistakeCut, r.found.mistake == mistakeDouble:
			pasted = pasted || !c.d.IsPreexisting(r.CustomerRecord)
		}
	}
	return pasted
}

// keyText is the key in a record's slot, as people paste it. Many panels take quotes for a part of the text. Empty: there is
// none that may be shown.
func (c *checker) keyText(r *Record) string {
	for _, k := range c.keysFor(r.CustomerRecord) {
		if publicKey(k.Payload) != "" {
			return k.Payload
		}
	}
	return ""
}

// Quoted is the value of a TXT record as all DNS panels take it: strings of at most 255 characters, each in quotes.
// Empty: there is no text.
func QuoteTXT(text string) string {
	if text == "" {
		return ""
	}
	var parts []string
	for len(text) > maxString {
		parts, text = append(parts, `"`+text[:maxString]+`"`), text[maxString:]
	}
	return strings.Join(append(parts, `"`+text+`"`), " ")
}

const maxString = 255 // of a TXT record (RFC 1035 section 3.3)

// short is a name as the DNS settings of the customer's zone want it.
func (c *checker) short(n zone.Name) string { return n.RelativeHost(c.report.Zone) }

func (c *checker) note(code string, pairs ...string) {
	if c.d.VerifiedAt == 0 && !c.proven() && (slices.Contains(edits[:], code) || i18n.AdvisesDeletingRecord(code)) {
		return
	}
	c.report.Notes = append(c.report.Notes, i18n.NewMessage(code, pairs...))
}
