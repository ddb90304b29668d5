package reports_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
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

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/zone"
)

// Strangers send what they like, as fast as the server takes it. Nothing of it gets into a sum, and reports that are true still count.
func TestHostileReportsChangeNoSum(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	p := newPost(t)
	d := p.AddDelegatedDomain("acme", "send.customer.example")
	key := p.signingKey(d.Domain)
	rows := reportRow("192.0.2.25", 12, d.Domain, d.Domain, key.Selector, "pass")
	lies := strings.ReplaceAll(rows, ">12<", ">999999<")
	report := p.signedReport("dmarc@large.example", "large.example", d.Domain, rows)
	attack := newAttack(t, &strangers{
		Inbox: p.inbox, Report: report, Forged: p.signedReport("dmarc@large.example", "evil.example", d.Domain, lies),
		Slow: p.sign("evil.example", packed("dmarc@evil.example", "<feedback><policy_published><domain>other.example</domain></policy_published>"+strings.Repeat(rows, 32<<20/len(rows)))),
	})
	most := watchMemory(t)

	if text := os.Getenv("AUTHD_HOSTILE"); text != "" { // for how long: 1h
		long, err := time.ParseDuration(text)
		if err != nil {
			t.Fatal(err)
		}
		attack.beside(p, long)
	} else {
		time.Sleep(5 * time.Second)
	}
	giveAmid(t, p.inbox, report)
	did, memory := attack.end(), most()
	t.Logf("%d messages and %d half connections; %d MiB at most", did.Messages, did.Halves, memory>>20)
	if memory > 600<<20 {
		t.Errorf("%d MiB of memory", memory>>20)
	}
	if did.Messages == 0 || did.Halves == 0 {
		t.Error("there was no attack")
	}
	for _, k := range servertest.Decode[api.Domain](p.house, p.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")).Keys {
		if r := k.DMARCResults; k.Selector == key.Selector && (r == nil || r.Passed != 12 || r.Failed != 0) || k.Selector != key.Selector && r != nil {
			t.Errorf("key %s: %+v", k.Selector, r)
		}
	}
}

// watchMemory notes the most memory that is in use until the result is called.
func watchMemory(t *testing.T) (end func() uint64) {
	was := debug.SetGCPercent(100) // garbage counts too, whatever GOGC says
	t.Cleanup(func() { debug.SetGCPercent(was) })
	ended, most := make(chan struct{}), make(chan uint64)
	go func() {
		high := uint64(0)
		for {
			var memory runtime.MemStats
			runtime.ReadMemStats(&memory)
			high = max(high, memory.HeapAlloc)
			select {
			case <-ended:
				most <- high
				return
			case <-time.After(100 * time.Millisecond):
			}
		}
	}()
	t.Cleanup(func() { close(ended) })
	return func() uint64 { ended <- struct{}{}; return <-most }
}

// giveAmid sends the true report from another network, as often as the server wants.
func giveAmid(t *testing.T, inbox string, report []byte) {
	t.Helper()
	other := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}
	for {
		c, err := other.Dial("tcp", inbox)
		if err != nil {
			t.Fatal(err)
		}
		client, err := smtp.NewClient(c, reportsHost)
		if err == nil {
			err = give(client, report)
			client.Close()
		}
		if !isLater(err) {
			if err != nil {
				t.Errorf("a true report among them: %v", err)
			}
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// beside measures what the attack costs those who ask the name server. The server has one processor, and the strangers have another. Six times,
// questions are asked without the attack, and beside it.
func (a *attack) beside(p *post, long time.Duration) {
	p.Helper()
	dir := p.TempDir()
	load := dir + "/dnsload"
	questions := "send.customer.example TXT\n"
	if err := errors.Join(os.WriteFile(dir+"/questions", []byte(questions), 0o600), run("gcc", "-O2", "-o", load, "../../../bench/dnsload.c", "-lpthread"),
		run("taskset", "-a", "-p", "-c", "0", fmt.Sprint(os.Getpid())), run("taskset", "-a", "-p", "-c", "1", fmt.Sprint(a.process.Process.Pid))); err != nil {
		p.Fatal(err)
	}
	runtime.GOMAXPROCS(1)
	port := p.nameServer()
	ask := func() (rate float64) {
		out, err := exec.Command("taskset", "-c", "1", load, "-p", fmt.Sprint(port), "-d", dir+"/questions", "-q", "256", "-c", "16", "-w", "1", "-l", "9").Output()
		if _, scan := fmt.Sscanf(string(out), "qps=%f", &rate); err != nil || scan != nil {
			p.Fatalf("%v: %s", err, out)
		}
		return rate
	}
	var ratios, busy []float64
	begin := time.Now()
	for range 6 {
		a.signal(syscall.SIGSTOP)
		time.Sleep(time.Second)
		idle := ask()
		a.signal(syscall.SIGCONT)
		mails := p.mails.Load()
		ratios = append(ratios, ask()/idle)
		mails = p.mails.Load() - mails
		before, at := processorTime(), time.Now()
		time.Sleep(long / 6)
		busy = append(busy, (processorTime()-before).Seconds()/time.Since(at).Seconds())
		p.Logf("after %s: %.0f questions a second, %.3f of it beside %d hostile mails. Without questions, the attack takes %.3f of a processor",
			time.Since(begin).Round(time.Second), idle, ratios[len(ratios)-1], mails, busy[len(busy)-1])
	}
	slices.Sort(ratios)
	slices.Sort(busy)
	p.Logf("medians: %.3f of the questions, %.3f of a processor", ratios[len(ratios)/2], busy[len(busy)/2])
}

func run(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}

// processorTime is what this process has used.
func processorTime() time.Duration {
	var used syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &used)
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// nameServer answers for the domains, at the port that it says.
func (p *post) nameServer() uint16 {
	p.Helper()
	tree := zone.NewIndex()
	e := tree.Edit()
	p.State().PublishAll(e)
	e.Commit()
	server, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: tree, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { server.Close(context.Background()) })
	return netip.MustParseAddrPort(server.Addresses()[0].String()).Port()
}
