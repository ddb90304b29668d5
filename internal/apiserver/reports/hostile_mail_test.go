package reports_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/smtp"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/zone"
)

// Attackers send arbitrary messages as fast as the server accepts them. None may affect the totals,
// and a genuine report must still be counted.
func TestHostileReportsChangeNoTotals(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	m := newMailSimulation(t)
	d := m.AddDelegatedDomain("acme", "send.customer.example")
	key := m.signingKey(d.Name)
	rows := reportRowXML("192.0.2.25", 12, d.Name, d.Name, key.Selector, "pass")
	forgedRows := strings.ReplaceAll(rows, ">12<", ">999999<")
	report := m.signedReport("dmarc@large.example", "large.example", d.Name, rows)
	attack := startAttack(t, &attacker{
		Inbox: m.inboxAddr, Report: report, Forged: m.signedReport("dmarc@large.example", "evil.example", d.Name, forgedRows),
		Slow: m.sign("evil.example", gzipMessage("dmarc@evil.example", "<feedback><policy_published><domain>other.example</domain></policy_published>"+strings.Repeat(rows, 32<<20/len(rows)))),
	})
	peakMemory := watchMemory(t)

	if text := os.Getenv("AUTHD_HOSTILE"); text != "" {
		// The value is the duration of the attack, such as 1h.
		duration, err := time.ParseDuration(text)
		if err != nil {
			t.Fatal(err)
		}
		attack.measureDNSImpact(m, duration)
	} else {
		time.Sleep(5 * time.Second)
	}
	sendDuringAttack(t, m.inboxAddr, report)
	stats, memory := attack.stop(), peakMemory()
	t.Logf("attack sent %d messages and abandoned %d connections; peak heap %d MiB", stats.Messages, stats.AbandonedConns, memory>>20)
	if memory > 600<<20 {
		t.Errorf("peak heap = %d MiB, want at most 600", memory>>20)
	}
	if stats.Messages == 0 || stats.AbandonedConns == 0 {
		t.Errorf("attack stats = %+v, want some messages and abandoned connections", stats)
	}
	for _, k := range m.GetDetails(d.ID).Keys {
		if r := k.DMARCResults; k.Selector == key.Selector && (r == nil || r.PassedMessages != 12 || r.FailedMessages != 0) || k.Selector != key.Selector && r != nil {
			t.Errorf("results for key %s = %+v, want 12 passed for %s and none for other keys", k.Selector, r, key.Selector)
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

// measureDNSImpact measures how much the attack reduces the name server's throughput. The server
// and the attacker each have one CPU. It runs six rounds of queries, each with the attack paused
// and with it running.
func (a *attackProcess) measureDNSImpact(m *mailSimulation, duration time.Duration) {
	m.Helper()
	dir := m.TempDir()
	load := dir + "/dnsload"
	queries := "send.customer.example TXT\n"
	if err := errors.Join(os.WriteFile(dir+"/questions", []byte(queries), 0o600), runCommand("gcc", "-O2", "-o", load, "../../../bench/dnsload.c", "-lpthread"),
		runCommand("taskset", "-a", "-p", "-c", "0", fmt.Sprint(os.Getpid())), runCommand("taskset", "-a", "-p", "-c", "1", fmt.Sprint(a.process.Process.Pid))); err != nil {
		m.Fatal(err)
	}
	runtime.GOMAXPROCS(1)
	port := m.startNameServer()
	measureQPS := func() (rate float64) {
		out, err := exec.Command("taskset", "-c", "1", load, "-p", fmt.Sprint(port), "-d", dir+"/questions", "-q", "256", "-c", "16", "-w", "1", "-l", "9").Output()
		if _, scanErr := fmt.Sscanf(string(out), "qps=%f", &rate); err != nil || scanErr != nil {
			m.Fatalf("dnsload returned error %v and output %s, want a query rate", err, out)
		}
		return rate
	}
	var ratios, cpuShares []float64
	start := time.Now()
	for range 6 {
		a.signal(syscall.SIGSTOP)
		time.Sleep(time.Second)
		idle := measureQPS()
		a.signal(syscall.SIGCONT)
		mails := m.numInboxMessages.Load()
		ratios = append(ratios, measureQPS()/idle)
		mails = m.numInboxMessages.Load() - mails
		before, sampleStart := cpuTime(), time.Now()
		time.Sleep(duration / 6)
		cpuShares = append(cpuShares, (cpuTime()-before).Seconds()/time.Since(sampleStart).Seconds())
		m.Logf("after %s: %.0f queries/s when idle, %.3f of that during %d hostile messages; without queries, the attack uses %.3f CPUs",
			time.Since(start).Round(time.Second), idle, ratios[len(ratios)-1], mails, cpuShares[len(cpuShares)-1])
	}
	slices.Sort(ratios)
	slices.Sort(cpuShares)
	m.Logf("medians: %.3f of the idle query rate, %.3f CPUs", ratios[len(ratios)/2], cpuShares[len(cpuShares)/2])
}

func runCommand(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// startNameServer starts a DNS server for the fixture's domains and returns its port.
func (m *mailSimulation) startNameServer() uint16 {
	m.Helper()
	index := zone.NewIndex()
	e := index.Edit()
	m.State().PublishAllToIndex(e)
	e.Commit()
	server, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: index, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { server.Close(context.Background()) })
	return netip.MustParseAddrPort(server.Addresses()[0].String()).Port()
}
