package reports_test

import (
	"net"
	"net/smtp"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"authd/internal/testenv"
)

// Attackers send arbitrary messages as fast as the server accepts them. None may affect the totals,
// and a genuine report must still be counted.
func TestHostileReportsChangeNoTotals(t *testing.T) {
	testenv.MarkSlow(t)
	m := newMailSimulation(t)
	d := m.AddDelegatedDomain("acme", "send.customer.example")
	key := m.signingKey(d.Name)
	rows := reportRowXML("192.0.2.25", 12, d.Name, d.Name, key.Selector, "pass")
	forgedRows := strings.ReplaceAll(rows, ">12<", ">999999<")
	report := m.signedReport("dmarc@large.example", "large.example", d.Name, rows)
	config := &attacker{
		Inbox:  m.inboxAddr,
		Report: report,
		Forged: m.signedReport("dmarc@large.example", "evil.example", d.Name, forgedRows),
		Slow: m.sign("evil.example", gzipMessage("dmarc@evil.example",
			"<feedback><policy_published><domain>other.example</domain></policy_published>"+
				strings.Repeat(rows, 32<<20/len(rows)))),
	}
	peakMemory := watchMemory(t)
	attack := startAttack(t, config)

	time.Sleep(testenv.Size(5*time.Second, time.Minute))
	sendDuringAttack(t, m.inboxAddr, report)
	stats, memory := attack.stop(), peakMemory()
	t.Logf("attack sent %d messages and abandoned %d connections; peak heap %d MiB",
		stats.Messages, stats.AbandonedConns, memory>>20)
	if memory > 600<<20 {
		t.Errorf("peak heap = %d MiB, want at most 600", memory>>20)
	}
	for _, k := range m.GetDetails(d.ID).Keys {
		r := k.DMARCResults
		if (r != nil) != (k.Selector == key.Selector) {
			t.Fatalf("results for key %s = %+v, want results only for %s", k.Selector, r, key.Selector)
		}
		if r != nil && (r.PassedMessages != 12 || r.FailedMessages != 0) {
			t.Errorf("results for key %s = %+v, want 12 passed and none failed", k.Selector, r)
		}
	}
}

// watchMemory samples the heap size until the returned function is called, which returns the peak
// in bytes.
func watchMemory(t *testing.T) (stop func() uint64) {
	old := debug.SetGCPercent(100) // the heap size includes garbage, so override GOGC
	t.Cleanup(func() { debug.SetGCPercent(old) })
	done := make(chan struct{})
	result := make(chan uint64)
	go func() {
		peak := uint64(0)
		for {
			var memory runtime.MemStats
			runtime.ReadMemStats(&memory)
			peak = max(peak, memory.HeapAlloc)
			select {
			case <-done:
				result <- peak
				return
			case <-time.After(100 * time.Millisecond):
			}
		}
	}()
	t.Cleanup(func() { close(done) })
	return func() uint64 { done <- struct{}{}; return <-result }
}

// sendDuringAttack sends a genuine report from a different network, and retries while the server
// defers it.
func sendDuringAttack(t *testing.T, inbox string, report []byte) {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}
	for {
		c, err := dialer.Dial("tcp", inbox)
		if err != nil {
			t.Fatal(err)
		}
		client, err := smtp.NewClient(c, reportsHost)
		if err == nil {
			err = sendToReportHost(client, report)
			client.Close()
		}
		if !isDeferred(err) {
			if err != nil {
				t.Errorf("sending a genuine report during the attack: %v", err)
			}
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}
