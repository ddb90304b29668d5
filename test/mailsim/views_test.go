package mailsim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// TestViewsAgreeInRandomHistories disturbs a domain at random. After each step, all views must
// agree with each other, and after a check also with the receivers. From time to time, the
// responsible party does only what the first problem says, which must end in the status ready.
func TestViewsAgreeInRandomHistories(t *testing.T) {
	rounds, startNode := 10, (*simEnv).startRaftNode
	if !testenv.Integration {
		rounds, startNode = 2, (*simEnv).startFakeNode
	}
	forEachSeed(t, func(t *testing.T, seed uint64) {
		for _, kind := range []customerKind{withCNAMEs, delegatedForParent} {
			host := newRealHost(t)
			synctest.Test(t, func(t *testing.T) {
				s := newViewSim(newSendingSim(t, startNode, seed), host, kind)
				s.rand = rand.New(rand.NewPCG(seed, uint64(kind)))
				s.zones.remove(s.c.records...)
				for range rounds {
					for range 3 {
						s.disturb()
						synctest.Sleep(time.Minute << s.rand.IntN(8))
						s.compareViews()
						if s.rand.IntN(2) == 0 {
							s.verify()
						}
					}
					s.followRemedies()
				}
				// The signing scope of a delegated domain now has a name that is not listed.
				s.runCommand("domain set --yes " + s.c.domain + " --from-domains " + s.c.domain)
				s.followRemedies()
			})
		}
	})
}

func (s *viewSim) fatalf(format string, args ...any) {
	s.failf(s.c, format, args...)
	s.FailNow()
}

func (s *viewSim) disturb() {
	c, z := s.c, s.zones
	record := pickRandom(s.rand, c.records)
	signing := s.DomainByName(c.domain).SigningKeys()
	steps := []struct {
		name string
		take func()
	}{
		{"delete " + record.Name, func() { z.remove(record) }},
		{"delete all records", func() { z.remove(c.records...) }},
		{"paste the active key", func() {
			if record.Type == "CNAME" && len(signing) > 0 {
				z.replace(signing[0].Selector+"._domainkey."+c.domain, "TXT", signing[0].Key.Payload)
			}
		}},
		{"strict DMARC", func() { z.replace("_dmarc."+c.from, "TXT", "v=DMARC1; p=reject; adkim=s") }},
		{"stale name server", func() { z.staleZone.Store(c.from) }},
		{"silent name servers", func() { z.silentZone.Store(c.from) }},
		{"own firewall", func() { z.isBlocked.Store(true) }},
		{"suspend", func() { s.write(c, "PATCH", "/v1/tenants/"+c.tenant, `{"suspended":true}`) }},
		{"delete the domain", func() { s.write(c, "DELETE", "/v1/domains/"+c.domain, "") }},
		{"rotate", func() { s.rotateKey(c, 0) }},
		{"emergency", func() {
			stealKey(api.StartEmergencyRequest{StopSigning: s.rand.IntN(2) == 0})(s.sendingSim, c, 0)
		}},
		{"list From names", func() {
			names := api.FromDomains{FromDomains: []string{c.from, "x." + c.domain, s.foreignName}}
			s.write(c, "PUT", "/v1/domains/"+c.domain+"/from-domains", servertest.MustJSON(s.T, names))
		}},
	}
	step := pickRandom(s.rand, steps)
	s.addHistory(c, step.name)
	step.take()
}

// compareViews checks that all views tell the same, and returns the API's.
func (s *viewSim) compareViews() api.Domain {
	const webhookDelay = 15 * time.Second
	for {
		before, _ := s.State().AuditLog().Head()
		synctest.Sleep(webhookDelay)
		d := s.GetDomainAs("app", s.c.domain)
		disagreement := s.findDisagreement(d)
		if after, _ := s.State().AuditLog().Head(); after != before {
			continue // the domain changed meanwhile
		}
		s.addHistory(s.c, summarize(&d))
		if disagreement != "" {
			s.fatalf("%s", disagreement)
		}
		s.counts[string(d.Status)]++
		return d
	}
}

func summarize(d *api.Domain) string {
	text := string(d.Status)
	for _, p := range d.Problems {
		text += fmt.Sprintf(" %s/%s/%s", p.Code, p.Severity, p.Responsible)
	}
	return text
}

// findDisagreement describes the first view that contradicts d, or returns "".
func (s *viewSim) findDisagreement(d api.Domain) string {
	sendsAll, sendsAny := true, false
	for _, from := range d.FromDomains {
		answer := s.GetSender("app", d.Tenant, from)
		sendsAll = sendsAll && answer.Action == api.ActionSend
		sendsAny = sendsAny || answer.Action == api.ActionSend
		if answer.Action != api.ActionSend && !d.HasProblem(answer.Problem.Code) {
			return fmt.Sprintf("mail from %s is stopped by %s, which is not listed", from, answer.Problem.Code)
		}
	}
	isReady := d.Status == api.StatusReady
	query := "/v1/domains?tenant=" + d.Tenant + "&status=" + string(d.Status)
	list := servertest.Decode[api.DomainList](s, s.MustDo(http.StatusOK, "GET", query, ""))
	page, title := s.setupPageText(), s.consoleText("/domains/"+d.ID, "id", "title")
	badge := "\n" + strings.ReplaceAll(string(d.Status), "_", " ") + " "
	if d.Status == api.StatusNeedsCustomer && d.VerifiedAt != nil && !sendsAny {
		badge = "\nmail stopped. needs customer "
	}
	webhook := s.host.lastWebhook(d.ID)
	isNotFound := func(r api.Record) bool { return r.Status != api.RecordFound }
	isEndless := func(p api.DomainProblem) bool {
		return p.Responsible == api.ResponsibleNone && (p.Until == nil || time.Since(*p.Until) > time.Minute)
	}
	switch {
	case sendsAny != d.CanSend, sendsAll != d.CanSendFromAll(), isReady && !sendsAll:
		return fmt.Sprintf("the sender request approves all From names: %t, and any: %t", sendsAll, sendsAny)
	case isReady && slices.ContainsFunc(d.Records, isNotFound):
		return fmt.Sprintf("the records are %v", d.Records)
	case slices.ContainsFunc(d.Problems, isEndless):
		return "a wait has no deadline, or has passed it"
	case strings.Contains(s.RequestSetup(s.setupSecret).Body.String(), "key_compromised"):
		return "the setup link reveals a leak"
	case len(list.Items) != 1:
		return "the list filter omits the domain"
	case strings.Contains(page, "All set") != (isReady && !d.HasProblem("dmarc_missing")),
		isReady && d.HasProblem("dmarc_missing") && !strings.Contains(page, "Still to do: 1"),
		isReady && !strings.Contains(page, "can send mail as "+strings.Join(d.FromDomains, ", ")+", and"),
		strings.Contains(page, "has to fix something") && d.Status != api.StatusNeedsOperator,
		strings.Contains(page, "can send your mail") && !sendsAll:
		return "the setup page says: " + page
	case !strings.Contains(strings.ToLower(title), badge):
		return "the console says: " + title
	case summarize(&webhook) != summarize(&d):
		return "the last webhook says: " + summarize(&webhook)
	}
	return s.findContradictionInConsole(d)
}

var countPattern = regexp.MustCompile(`\d+`)

// findContradictionInConsole describes the first page that contradicts itself or the sender request,
// or returns "".
func (s *viewSim) findContradictionInConsole(d api.Domain) string {
	// Both give the total first.
	for _, text := range []string{s.consoleText("/", "id", "domains"), s.consoleText("/domains", "class", "filter")} {
		counts := countPattern.FindAllString(text, -1)
		sum := 0
		for _, count := range counts[1:] {
			n, _ := strconv.Atoi(count)
			sum += n
		}
		if strconv.Itoa(sum) != counts[0] {
			return "the console's counts do not add up: " + text
		}
	}
	for _, from := range []string{s.c.from, "unlisted." + s.c.domain} {
		answer := s.GetSender("app", d.Tenant, from)
		action := answer.Action
		text := s.consoleText("/mail-check?tenant="+d.Tenant+"&from="+from, "id", "main")
		if !strings.Contains(text, action.Summary()) || action != api.ActionSend && strings.Contains(text, "Ready") {
			return fmt.Sprintf("the answer for %s is %s, but the console says: %s", from, action, text)
		}
		if p := answer.Problem; p != nil && !strings.Contains(text, p.Command) {
			return fmt.Sprintf("the answer for %s suggests %q, but the console says: %s", from, p.Command, text)
		}
	}
	return ""
}

// verify runs "authd domain verify". It compares the exit code and the receivers' verdict with the
// other views, and returns the API's.
func (s *viewSim) verify() api.Domain {
	synctest.Sleep(time.Minute) // stays below the rate limit
	code, output := s.runCommand("domain verify " + s.c.domain)
	s.addHistory(s.c, fmt.Sprint("verify exits with ", code))
	if d := s.host.domainAfterCommand; (code == 0) != (d.Status == api.StatusReady) {
		s.fatalf("the API answered %q, but the command printed:\n%s", summarize(&d), output)
	}
	for _, p := range s.host.domainAfterCommand.Problems {
		if p.Severity != api.SeverityTip && !strings.Contains(output, p.Command) {
			s.fatalf("the API suggests %q, but the command printed:\n%s", p.Command, output)
		}
	}
	d := s.compareViews()
	if s.zones.isBlocked.Load() || s.zones.silentZone.Load() == s.c.from {
		return d // authd cannot know what receivers see
	}
	for _, from := range d.FromDomains {
		answer := s.GetSender("app", d.Tenant, from)
		err := s.judgeMail(from)
		switch {
		case answer.Action == api.ActionSend && err != nil:
			s.fatalf("mail from %s is sent, but: %v", from, err)
		case answer.Action == api.ActionSend:
			s.counts["delivered"]++
		case answer.Problem.Responsible == api.ResponsibleCustomer && err == nil && from != s.foreignName:
			s.fatalf("mail from %s passes, but the customer is blamed: %s", from, answer.Problem.Text())
		}
	}
	return d
}

// judgeMail returns why a receiver without a cache rejects the customer's mail from a name, or nil.
func (s *viewSim) judgeMail(from string) error {
	receiver := s.receivers[0]
	message, err := s.send(from, messageFrom("help@"+from))
	if err != nil {
		return err
	}
	policy := strings.Join(receiver.resolve("_dmarc."+organizationalDomain(from), "TXT"), "")
	switch {
	case from == s.foreignName && strings.Contains(string(message), "d="+from+";"):
		// The tenants share this name, and the mail server names neither.
	case !strings.Contains(string(message), "d="+s.c.domain+";"):
		return errors.New("another tenant's domain signs it")
	case strings.Contains(policy, "adkim=s") && from != s.c.domain:
		return fmt.Errorf("the policy %q requires a signature of %s", policy, from)
	}
	return receiver.checkDKIM(message, from)
}

func (s *viewSim) followRemedies() {
	const maxRemedies = 25
	for range maxRemedies {
		d := s.verify()
		if d.Status == api.StatusReady {
			return
		}
		p := d.Problems[0]
		s.addHistory(s.c, "remedy: "+p.Remedy)
		s.counts[p.Code]++
		s.follow(p)
	}
	s.fatalf("the domain is not ready after %d remedies", maxRemedies)
}

var (
	recordRemedyPattern = regexp.MustCompile(`type (\w+), name (\S+), value (\S+)$`)
	deleteRemedyPattern = regexp.MustCompile(`^Delete the TXT record with the name (\S+)$`)
)

// follow does what the remedy of p says. It goes by the text wherever that names a record or
// request. An application sends the request, or an operator runs the command that stands for it.
func (s *viewSim) follow(p api.DomainProblem) {
	z, apex := s.zones, s.c.from
	record := recordRemedyPattern.FindStringSubmatch(p.Remedy)
	isDeleted := p.Code == "domain_deleting" || p.Code == "tenant_suspended" && p.Responsible == api.ResponsibleNone
	deletion := deleteRemedyPattern.FindStringSubmatch(p.Remedy)
	command := strings.TrimPrefix(p.Command, "authd ")
	request := servertest.RequestPattern.FindStringSubmatch(p.Remedy)
	switch {
	case p.Responsible == api.ResponsibleNone && !isDeleted:
		synctest.Sleep(time.Until(*p.Until))
	case p.Code == "outbound_dns_blocked" && p.Responsible == api.ResponsibleOperator:
		z.isBlocked.Store(false)
	case request != nil && s.rand.IntN(2) == 0:
		s.addHistory(s.c, s.DoAs("app", request[1], request[2], request[3]).Problem.Detail)
	case p.Responsible == api.ResponsibleOperator, isDeleted:
		_, output := s.runCommand(command)
		s.addHistory(s.c, output)
	case record != nil && record[1] == "NS":
		z.add(api.Record{Name: record[2] + "." + apex, Type: "NS", Value: record[3]})
	case record != nil:
		z.replace(record[2]+"."+apex, record[1], record[3])
	case deletion != nil:
		z.remove(api.Record{Name: deletion[1] + "." + apex, Type: "TXT"})
	case strings.HasSuffix(p.Remedy, "change only adkim=s to adkim=r"):
		z.replace("_dmarc."+apex, "TXT", "v=DMARC1; p=reject; adkim=r")
	case p.Code == "record_not_on_all_nameservers":
		z.staleZone.Store("")
	case p.Code == "nameservers_unreachable":
		z.silentZone.Store("")
	default:
		s.fatalf("the customer cannot follow the remedy for %s", p.Code)
	}
}
