package connector

import (
	"context"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// move is a platform whose customers move from SES to Mailgun while they send. It sends through a vendor only if all connectors
// there say that the domain is ready.
type move struct {
	*platform
	mailgun *mailgunFake
	domains []string
	share   int // of ten domains, how many prefer Mailgun
	counts  map[string]int
	held    map[string]bool // domains that were ready nowhere at some time
}

// newMove has all domains ready at SES. Half of the customers have CNAMEs, and half delegated a subdomain. Those with CNAMEs
// already have the SPF record that Mailgun wants, and a delegated subdomain has that of its pool.
func newMove(t *testing.T) *move {
	m := &move{platform: newPlatform(t), counts: map[string]int{}, held: map[string]bool{}}
	m.bounce = ""
	customers := 40
	if os.Getenv("AUTHD_VENDOR_DOMAINS") != "" {
		customers = min(manyDomains(t), 1000)
	}
	t.Cleanup(m.connector("ses", stateDir(t, "ses")))
	for i := range customers {
		name := nthDomain(i)
		if i%2 == 0 {
			name = "send." + name
		}
		m.domains = append(m.domains, name)
		m.dns.set(m.dns.txt, name, mailgunSPF)
		m.rotate(name, "k1", false, false)
	}
	sleep(time.Duration(3*customers)*time.Second + 10*time.Minute)
	m.mailgun = m.changeToMailgun()
	m.mailgun.quota = customers
	return m
}

// ready says whether authd has heard that a domain can send through a vendor.
func (m *move) ready(vendor, domain string) bool {
	m.mu.Lock()
	all := slices.Collect(maps.Keys(m.heard))
	m.mu.Unlock()
	all = slices.DeleteFunc(all, func(connector string) bool { return !strings.HasPrefix(connector, vendor) })
	return len(all) > 0 && !slices.ContainsFunc(all, func(connector string) bool { return !m.sends(connector, domain, false) })
}

// revoke does what authd does: a key's record goes when no connector says that it is in use.
func (m *move) revoke() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, domain := range m.domains {
		all := m.keys[domain]
		for _, old := range all[:len(all)-1] {
			used := false
			for _, heard := range m.heard {
				used = used || slices.Contains(heard[domain].Selectors, old)
			}
			if !used {
				m.dns.mu.Lock()
				delete(m.dns.txt, old+"."+domain+".p-dns.test")
				m.dns.mu.Unlock()
			}
		}
	}
}

// send has each domain send a message now and then. The fakes complain if receivers refuse a signature.
func (m *move) send(during time.Duration, each int) {
	m.Helper()
	synctest.Wait() // until the connectors have heard of the rotation before
	for minute := range int(during / time.Minute) {
		if minute%10 == 0 {
			m.revoke()
		}
		for i := minute % each; i < len(m.domains); i += each {
			domain := m.domains[i]
			signed, through := "", ""
			switch atSES := !m.ses.down && m.ready("ses", domain); {
			case m.ready("mailgun", domain) && (i%10 < m.share || !atSES):
				signed, through = m.mailgun.send(domain), "mailgun"
			case atSES:
				signed, through = m.ses.send(domain), "ses"
			default:
				m.counts["held"]++
				m.held[domain] = true
				continue
			}
			if m.counts[through]++; signed == "" {
				m.Errorf("%s has no signature for mail of %s, which is ready there", through, domain)
			}
		}
		sleep(time.Minute)
	}
}

// moved lets customers move in stages, with a planned rotation, an emergency, and a day without SES.
func (m *move) moved(refused bool) {
	m.Helper()
	m.send(3*time.Hour, 30)
	m.share = 2
	m.send(time.Hour, 30)
	for _, domain := range m.domains {
		m.rotate(domain, "k2", false, false)
	}
	m.send(time.Hour, 2)
	m.share = 10
	m.send(time.Hour, 30)
	for domain := range m.held {
		if !m.mailgun.refusesKey(domain, "k1") { // otherwise the domain is at SES alone until the next key
			m.Errorf("mail of %s waited, although one vendor was always ready: %v", domain, m.counts)
		}
	}
	for _, domain := range m.domains {
		m.rotate(domain, "k3", true, false)
	}
	m.send(10*time.Minute, 1)
	m.send(3*time.Hour, 30)
	m.ses.with(func() { m.ses.down = true })
	before := maps.Clone(m.counts)
	m.send(24*time.Hour, 60)
	m.Logf("%d customers: %v, and %v before SES was away for a day", len(m.domains), m.counts, before)
	if m.counts["ses"] != before["ses"] || !refused && m.counts["held"] != before["held"] {
		m.Errorf("without SES, not all mail went through Mailgun: %v, before %v", m.counts, before)
	}
}

// losesLeaders has authd take no reports for 15 seconds, again and again: so long an election may take.
func (m *move) losesLeaders() {
	ctx, cancel := context.WithCancel(m.Context())
	var killer sync.WaitGroup
	killer.Go(func() {
		for down := false; ctx.Err() == nil; down = !down {
			m.mu.Lock()
			m.down = down
			m.mu.Unlock()
			pause := 7 * time.Minute
			if down {
				pause = 15 * time.Second
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	})
	m.Cleanup(func() {
		cancel()
		killer.Wait()
	})
}

func TestCustomersMoveFromSESToMailgun(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute: make test-all runs it")
	}
	for name, trouble := range map[string]func(m *move, stop func()){
		"plain":          func(*move, func()) {},
		"leaders killed": func(m *move, _ func()) { m.losesLeaders() },
		"connector killed": func(m *move, stop func()) {
			m.send(5*time.Minute, 5)
			stop()
			m.Cleanup(m.connector("mailgun", stateDir(m, "mailgun"))) // without the files of the first
		},
		"two connectors": func(m *move, _ func()) {
			m.Cleanup(m.connector("mailgun-2", stateDir(m, "mailgun-2")))
		},
		"vendor away": func(m *move, _ func()) {
			m.send(time.Minute, 5)
			m.mailgun.with(func() { m.mailgun.status = 502 })
			m.send(time.Hour, 30)
			m.mailgun.with(func() { m.mailgun.status = 0 })
		},
		"a tenth refused": func(m *move, _ func()) {
			m.mailgun.with(func() { m.mailgun.refuses = 10 })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMove(t)
				stop := m.connector("mailgun", stateDir(t, "mailgun"))
				t.Cleanup(stop)
				trouble(m, stop)
				m.moved(name == "a tenth refused")
			})
		})
	}
}
