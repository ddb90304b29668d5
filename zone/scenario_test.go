package zone

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/zone/dnsdata"
)

// A scenario is a parsed file from testdata/answers: a set of plans, and queries with their
// expected replies. The format is described in testdata/answers/README.md.
type scenario struct {
	platforms []*PlatformPlan
	servers   []NameServer
	pools     []*PoolPlan
	domains   []*Plan
	tenants   []string
	questions []scenarioQuestion
}

// A scenarioQuestion is one query of a scenario, with its expected reply.
type scenarioQuestion struct {
	line       int
	name       string
	qtype      dnsdata.Type
	transports []string // "udp", "udp512" or "tcp"
	wantLines  []string // in the format of formatReply
}

var domainIDMacroPattern, repeatMacroPattern = regexp.MustCompile(`\{([a-z]+)\}`), regexp.MustCompile(`\{(.)\*(\d+)\}`)

// expandDomainIDMacro returns the domain ID that the macro {label} stands for.
func expandDomainIDMacro(label string) string {
	return (label + strings.Repeat("2", domainIDLength))[:domainIDLength]
}

func expandMacros(text string) string {
	text = domainIDMacroPattern.ReplaceAllStringFunc(text, func(m string) string {
		return expandDomainIDMacro(m[1 : len(m)-1])
	})
	return repeatMacroPattern.ReplaceAllStringFunc(text, func(m string) string {
		n, _ := strconv.Atoi(m[3 : len(m)-1])
		return strings.Repeat(m[1:2], n)
	})
}

var expandedIDPattern = regexp.MustCompile(`\b([a-z]{1,12})2{14,25}\b`)

// restoreMacros is the inverse of expandMacros.
func restoreMacros(text string) string {
	text = expandedIDPattern.ReplaceAllStringFunc(text, func(m string) string {
		if len(m) != domainIDLength {
			return m
		}
		return "{" + strings.TrimRight(m, "2") + "}"
	})
	var b strings.Builder
	for i := 0; i < len(text); {
		n := 1
		for i+n < len(text) && text[i+n] == text[i] {
			n++
		}
		if n >= 40 {
			fmt.Fprintf(&b, "{%c*%d}", text[i], n)
		} else {
			b.WriteString(text[i : i+n])
		}
		i += n
	}
	return b.String()
}

// parseScenario parses the text of a scenario file, and fails the test if it is invalid.
func parseScenario(t *testing.T, text string) *scenario {
	t.Helper()
	s := new(scenario)
	var parseIndented func(fields []string, rest string)
	for i, line := range strings.Split(text, "\n") {
		line = expandMacros(line)
		if strings.TrimSpace(line) == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Fields(line)
		switch {
		case strings.HasPrefix(line, "  ") && len(s.questions) > 0:
			q := &s.questions[len(s.questions)-1]
			q.wantLines = append(q.wantLines, strings.TrimSpace(line))
		case strings.HasPrefix(line, "  ") && parseIndented != nil:
			parseIndented(fields, strings.TrimSpace(line))
		case fields[0] == "query":
			s.questions = append(s.questions, parseQuestion(t, i+1, fields[1:]))
		case fields[0] == "reply" && len(s.questions) > 0:
			q := &s.questions[len(s.questions)-1]
			q.wantLines = append(q.wantLines, strings.Join(fields, " "))
		case fields[0] == "nameserver":
			s.servers = append(s.servers, NameServer{fields[1], parseAddresses(t, fields[2:])})
		case fields[0] == "platform":
			parseIndented = s.addPlatform(t, fields[1:])
		case fields[0] == "pool":
			parseIndented = s.addPool(t, fields[1:])
		case fields[0] == "delegated":
			parseIndented = s.addDelegatedDomain(t, fields[1:])
		case fields[0] == "cname":
			parseIndented = s.addCNAMEDomain(t, fields[1:])
		default:
			t.Fatalf("line %d: unknown directive %q", i+1, line)
		}
	}
	return s
}

func parseQuestion(t *testing.T, line int, fields []string) scenarioQuestion {
	typ, err := dnsdata.ParseType(fields[1])
	if err != nil {
		t.Fatal(err)
	}
	transports := fields[2:]
	if len(transports) == 0 {
		transports = []string{"udp", "tcp"}
	}
	return scenarioQuestion{line: line, name: fields[0], qtype: typ, transports: transports}
}

func parseAddresses(t *testing.T, fields []string) (list []netip.Addr) {
	for _, f := range fields {
		a, err := netip.ParseAddr(f)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, a)
	}
	return list
}

// parseKeyValueFields parses key=value fields, which override defaults. A field without a value is
// set to "yes".
func parseKeyValueFields(fields []string, defaults ...string) map[string]string {
	opts := make(map[string]string)
	for _, f := range append(defaults, fields...) {
		if key, value, ok := strings.Cut(f, "="); ok {
			opts[key] = value
		} else {
			opts[f] = "yes"
		}
	}
	return opts
}

func parseNumber(t *testing.T, text string) uint32 {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		t.Fatal(err)
	}
	return uint32(n)
}

// parseRecord parses a line of the form "owner TTL TYPE value", with the owner relative to apex,
// and adds the record to sets.
func parseRecord(t *testing.T, apex dnsdata.Name, sets []dnsdata.RRset, fields []string, line string) []dnsdata.RRset {
	t.Helper()
	owner := apex
	if fields[0] != "@" {
		owner = mustParseName(t, fields[0]+"."+apex.String())
	}
	typ, err := dnsdata.ParseType(fields[2])
	if err != nil {
		t.Fatal(err)
	}
	_, value, _ := strings.Cut(line, " "+fields[2]+" ")
	var values []string
	i := slices.IndexFunc(sets, func(s dnsdata.RRset) bool { return s.Owner == owner && s.Type == typ })
	if i >= 0 {
		values = sets[i].Values()
		sets = slices.Delete(sets, i, i+1)
	}
	s, err := dnsdata.ParseRRset(owner, typ, parseNumber(t, fields[1]), append(values, strings.TrimSpace(value)))
	if err != nil {
		t.Fatal(err)
	}
	return append(sets, s)
}

func (s *scenario) addPlatform(t *testing.T, fields []string) func([]string, string) {
	opts := parseKeyValueFields(fields[1:], "serial=7", "contact=hostmaster."+fields[0])
	p := &PlatformPlan{Number: uint32(len(s.platforms) + 1), Apex: mustParseName(t, fields[0]),
		Contact: mustParseName(t, opts["contact"]), Serial: parseNumber(t, opts["serial"]), Servers: s.servers}
	for _, ns := range s.servers {
		p.NS = append(p.NS, mustParseName(t, ns.Label+"."+fields[0]))
	}
	s.platforms = append(s.platforms, p)
	return func(fields []string, line string) {
		p.Records = parseRecord(t, p.Apex, p.Records, fields, line)
	}
}

func (s *scenario) addPool(t *testing.T, fields []string) func([]string, string) {
	opts := parseKeyValueFields(fields[1:], "serial=100")
	p := &PoolPlan{Number: uint32(len(s.pools) + 1), ID: fields[0], Serial: parseNumber(t, opts["serial"])}
	p.IncludeBase = mustParseName(t, fields[0]+".spf."+s.platforms[0].Apex.String())
	s.pools = append(s.pools, p)
	return func(fields []string, line string) {
		switch fields[0] {
		case "spf":
			for _, m := range fields[1:] {
				if strings.HasSuffix(m, "all") {
					p.SPFAll = m
				} else {
					p.SPF = append(p.SPF, m)
				}
			}
		case "mx":
			p.MX = append(p.MX, MX{uint16(parseNumber(t, fields[1])), mustParseName(t, fields[2])})
			p.ReplyMX = p.MX
		case "click":
			if a, err := netip.ParseAddr(fields[1]); err == nil {
				p.TrackingAddresses = append(p.TrackingAddresses, a)
				p.TrackingAddresses = append(p.TrackingAddresses, parseAddresses(t, fields[2:])...)
			} else {
				p.TrackingCNAME = mustParseName(t, fields[1])
			}
		case "dmarc":
			p.DMARC = strings.TrimPrefix(line, "dmarc ")
		case "caa":
			p.CAA = append(p.CAA, strings.TrimPrefix(line, "caa "))
		default:
			t.Fatalf("unknown pool setting %q", line)
		}
	}
}

// addDomain adds a domain with the tenant, pool and serial given in opts, and returns its plan.
func (s *scenario) addDomain(t *testing.T, mode Mode, opts map[string]string) *Plan {
	if !slices.Contains(s.tenants, opts["tenant"]) {
		s.tenants = append(s.tenants, opts["tenant"])
	}
	p := &Plan{Mode: mode, Serial: parseNumber(t, opts["serial"]),
		Tenant: uint32(slices.Index(s.tenants, opts["tenant"]) + 1)}
	for _, pool := range s.pools {
		if pool.ID == opts["pool"] || opts["pool"] == "" {
			p.Pool = pool.Number
			break
		}
	}
	s.domains = append(s.domains, p)
	return p
}

func (s *scenario) addDelegatedDomain(t *testing.T, fields []string) func([]string, string) {
	opts := parseKeyValueFields(fields[1:], "tenant=acme", "serial=5", "id="+expandDomainIDMacro("acme"))
	p := s.addDomain(t, ModeDelegated, opts)
	p.Zone = mustParseName(t, fields[0])
	p.Proven = opts["unproven"] == ""
	for i, ns := range s.servers[:min(len(s.servers), maxNameServersPerDelegation)] {
		z := s.platforms[i%len(s.platforms)]
		p.Servers = append(p.Servers,
			ServerName{mustParseName(t, opts["id"]+"."+ns.Label+"."+z.Apex.String()), z.Number, ns.Label})
	}
	return func(fields []string, line string) {
		switch fields[0] {
		case "key":
			_, payload, _ := strings.Cut(line, fields[2]+" ")
			p.Keys = append(p.Keys, KeyRecord{
				Owner:   mustParseName(t, fields[1]+"._domainkey."+p.Zone.String()),
				TTL:     parseNumber(t, fields[2]),
				Payload: payload,
			})
		case "dmarc":
			p.DMARC = strings.TrimPrefix(line, "dmarc ")
		default:
			p.Records = parseRecord(t, p.Zone, p.Records, fields, line)
		}
	}
}

func (s *scenario) addCNAMEDomain(t *testing.T, fields []string) func([]string, string) {
	opts := parseKeyValueFields(fields, "tenant=blog", "serial=5", "id="+expandDomainIDMacro("blog"))
	p := s.addDomain(t, ModeCNAME, opts)
	apex := s.platforms[0].Apex.String()
	for _, slot := range []string{"k1", "k2", "k3"} {
		target := Target{mustParseName(t, slot+"."+opts["id"]+".dkim."+apex), 1}
		p.Targets.Keys = append(p.Targets.Keys, target)
		p.Keys = append(p.Keys, KeyRecord{Owner: target.Name, TTL: 300, Payload: "v=DKIM1; p="})
	}
	p.Targets.Bounce = Target{mustParseName(t, opts["id"]+".bounce."+apex), 1}
	p.Targets.Tracking = Target{mustParseName(t, opts["id"]+".click."+apex), 1}
	p.Targets.DMARC = Target{mustParseName(t, opts["id"]+".dmarc."+apex), 1}
	return func(fields []string, line string) {
		slot := -1
		if len(fields[0]) > 0 && len(fields) > 1 {
			slot = slices.Index([]string{"k1", "k2", "k3"}, fields[1])
		}
		switch fields[0] {
		case "key":
			_, payload, _ := strings.Cut(line, fields[2]+" ")
			p.Keys[slot].TTL = parseNumber(t, fields[2])
			p.Keys[slot].Payload = payload
		case "bound":
			target := Target{mustParseName(t, fields[2]), 1}
			switch fields[1] {
			case "bounce":
				p.Targets.Bounce = target
			case "click":
				p.Targets.Tracking = target
			case "dmarc":
				p.Targets.DMARC = target
			default:
				p.Targets.Keys[slot] = target
				p.Keys[slot].Owner = target.Name
			}
		case "dmarc":
			p.DMARC = strings.TrimPrefix(line, "dmarc ")
		default:
			t.Fatalf("unknown setting %q for a domain in CNAME mode", line)
		}
	}
}

// buildIndex renders the scenario's plans into a new index.
func (s *scenario) buildIndex(t *testing.T) *Index {
	t.Helper()
	idx := NewIndex()
	e := idx.Edit()
	for _, p := range s.pools {
		pool := mustRenderPool(t, *p)
		e.SetPool(p.Number, pool)
		s.platforms[0].Includes = append(s.platforms[0].Includes, pool.Includes()...)
	}
	for _, p := range s.platforms {
		e.SetPlatform(p.Number, mustRenderPlatform(t, *p))
	}
	for _, p := range s.domains {
		e.Put("", mustRender(t, *p))
	}
	e.Commit()
	return idx
}
