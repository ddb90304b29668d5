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

// A vendorMigrationSim simulates a platform whose customers move from SES to Mailgun while they
// send mail. It sends through a vendor only if all of that vendor's connectors report the domain as
// ready.
type vendorMigrationSim struct {
	*testEnv
	mailgun                 *mailgunFake
	domains                 []string
	tenthsPreferringMailgun int // how many in ten domains prefer Mailgun
	counts                  map[string]int
	domainsWithHeldMail     map[string]bool // domains that at some point were ready at neither vendor
}

// newMigration returns a migration in which all domains are ready at SES. Half of the customers use
// CNAME mode and already have the SPF record that Mailgun requires. The others delegated a
// subdomain, which has its pool's SPF record.
func newMigration(t *testing.T) *vendorMigrationSim {
	m := &vendorMigrationSim{testEnv: newTestEnv(t), counts: map[string]int{}, domainsWithHeldMail: map[string]bool{}}
	m.bouncePrefix = ""
	customers := 40
	if os.Getenv("AUTHD_VENDOR_DOMAINS") != "" {
		customers = min(scaleDomainCount(t), 1000)
	}
	t.Cleanup(m.startConnector("ses", newStateDir(t, "ses")))
	for i := range customers {
		name := nthDomain(i)
		if i%2 == 0 {
			name = "send." + name
		}
		m.domains = append(m.domains, name)
		m.dns.set(m.dns.txt, name, mailgunSPF)
		m.rotateKey(name, "k1", false, false)
	}
	advanceTime(time.Duration(3*customers)*time.Second + 10*time.Minute)
	m.mailgun = m.switchToMailgun()
	m.mailgun.maxDomains = customers
	return m
}

// isReadyAt reports whether all connectors of a vendor have reported that the domain can send.
func (m *vendorMigrationSim) isReadyAt(vendor, domain string) bool {
	m.mu.Lock()
	connectors := slices.Collect(maps.Keys(m.latestReportsByConnector))
	m.mu.Unlock()
	connectors = slices.DeleteFunc(connectors, func(connector string) bool { return !strings.HasPrefix(connector, vendor) })
	return len(connectors) > 0 && !slices.ContainsFunc(connectors, func(connector string) bool { return !m.canSendVia(connector, domain, false) })
}

// revokeUnusedKeys removes the record of each old key that no connector reports as in use, as authd
// does.
func (m *vendorMigrationSim) revokeUnusedKeys() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, domain := range m.domains {
		keys := m.keysByDomain[domain]
		for _, old := range keys[:len(keys)-1] {
			used := false
			for _, reports := range m.latestReportsByConnector {
				used = used || slices.Contains(reports[domain].Selectors, old)
			}
			if !used {
				m.dns.mu.Lock()
				delete(m.dns.txt, old+"."+domain+".p-dns.test")
				m.dns.mu.Unlock()
			}
		}
	}
}

// sendMail makes each domain send a message every intervalMinutes for the given duration. The fakes
// fail the test if a signature does not verify.
func (m *vendorMigrationSim) sendMail(duration time.Duration, intervalMinutes int) {
	m.Helper()
	synctest.Wait() // until the connectors have processed the preceding rotation
	for minute := range int(duration / time.Minute) {
		if minute%10 == 0 {
			m.revokeUnusedKeys()
		}
		for i := minute % intervalMinutes; i < len(m.domains); i += intervalMinutes {
			domain := m.domains[i]
			signed, via := "", ""
			switch atSES := !m.ses.down && m.isReadyAt("ses", domain); {
			case m.isReadyAt("mailgun", domain) && (i%10 < m.tenthsPreferringMailgun || !atSES):
				signed, via = m.mailgun.signAndVerifyMail(domain), "mailgun"
			case atSES:
				signed, via = m.ses.signAndVerifyMail(domain), "ses"
			default:
				m.counts["held"]++
				m.domainsWithHeldMail[domain] = true
				continue
			}
			m.counts[via]++
			if signed == "" {
				m.Errorf("%s sent unsigned mail for %s, which was reported ready there", via, domain)
			}
		}
		advanceTime(time.Minute)
	}
}

// runStages moves the customers in stages that include a planned rotation, an emergency rotation,
// and a day on which SES is down.
func (m *vendorMigrationSim) runStages(rejectsSomeKeys bool) {
	m.Helper()
	m.sendMail(3*time.Hour, 30)
	m.tenthsPreferringMailgun = 2
	m.sendMail(time.Hour, 30)
	for _, domain := range m.domains {
		m.rotateKey(domain, "k2", false, false)
	}
	m.sendMail(time.Hour, 2)
	m.tenthsPreferringMailgun = 10
	m.sendMail(time.Hour, 30)
	for domain := range m.domainsWithHeldMail {
		if !m.mailgun.rejectsKey(domain, "k1") {
			// If Mailgun rejects k1, the domain depends on SES alone until its next key.
			m.Errorf("mail of %s was held, want one vendor to be ready at all times; counts: %v", domain, m.counts)
		}
	}
	for _, domain := range m.domains {
		m.rotateKey(domain, "k3", true, false)
	}
	m.sendMail(10*time.Minute, 1)
	m.sendMail(3*time.Hour, 30)
	m.ses.withLock(func() { m.ses.down = true })
	before := maps.Clone(m.counts)
	m.sendMail(24*time.Hour, 60)
	m.Logf("%d customers: counts %v, and %v before SES was down for a day", len(m.domains), m.counts, before)
	if m.counts["ses"] != before["ses"] || !rejectsSomeKeys && m.counts["held"] != before["held"] {
		m.Errorf("counts after a day without SES = %v, before = %v; want all mail sent through Mailgun", m.counts, before)
	}
}

// simulateElections repeatedly makes authd unavailable for 15 seconds, which is how long a leader
// election may take.
func (m *vendorMigrationSim) simulateElections() {
	ctx, cancel := context.WithCancel(m.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for down := false; ctx.Err() == nil; down = !down {
			m.mu.Lock()
			m.authdDown = down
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
		wg.Wait()
	})
}

func TestMigrationFromSESToMailgun(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping a 30-second test in short mode; make test-all runs it")
	}
	for name, injectFault := range map[string]func(m *vendorMigrationSim, stop func()){
		"plain":          func(*vendorMigrationSim, func()) {},
		"leaders killed": func(m *vendorMigrationSim, _ func()) { m.simulateElections() },
		"connector killed": func(m *vendorMigrationSim, stop func()) {
			m.sendMail(5*time.Minute, 5)
			stop()
			m.Cleanup(m.startConnector("mailgun", newStateDir(m, "mailgun"))) // with an empty state directory
		},
		"two connectors": func(m *vendorMigrationSim, _ func()) {
			m.Cleanup(m.startConnector("mailgun-2", newStateDir(m, "mailgun-2")))
		},
		"vendor down": func(m *vendorMigrationSim, _ func()) {
			m.sendMail(time.Minute, 5)
			m.mailgun.withLock(func() { m.mailgun.forcedHTTPStatus = 502 })
			m.sendMail(time.Hour, 30)
			m.mailgun.withLock(func() { m.mailgun.forcedHTTPStatus = 0 })
		},
		"a tenth of keys rejected": func(m *vendorMigrationSim, _ func()) {
			m.mailgun.withLock(func() { m.mailgun.rejectOneKeyIn = 10 })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMigration(t)
				stop := m.startConnector("mailgun", newStateDir(t, "mailgun"))
				t.Cleanup(stop)
				injectFault(m, stop)
				m.runStages(name == "a tenth of keys rejected")
			})
		})
	}
}
