package e2e_test

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestProcessorTimeOfASignature sends the same messages of 1 kB through Postfix with the agent, with OpenDKIM and with rspamd. It counts the
// processor time of the programs that take part in a signature, without Postfix. Beside them, Go makes as many signatures with RSA-2048
// and nothing else.
//
//	AUTHD_SIGNATURES=5000 go test ./internal/e2e -run ProcessorTimeOfASignature -v -timeout 1h
func TestProcessorTimeOfASignature(t *testing.T) {
	if !requireMailServers(t) {
		return
	}
	l := enterLab(t)
	if l == nil {
		return
	}
	const rounds = 10
	each := 2
	if n, err := strconv.Atoi(os.Getenv("AUTHD_SIGNATURES")); err == nil {
		each = max(each, n/rounds)
	}
	m := startMailLab(l, mailCustomers(1)[:2], func(m *mailLab) []*mailHost {
		m.must("pool", "set", "default", "--algorithm", "rsa2048")
		return m.allMilters()
	})
	from := m.customers[0].from
	m.verifyDomain(m.customers[0].id, "verified")
	m.all(func(s *sender) error { return s.says(from, func(err error) bool { return err == nil }) })
	alone, took := time.Duration(0), map[*sender]time.Duration{}
	for range rounds {
		alone += bareSignatures(l, each)
		for _, s := range m.senders {
			began := s.processorTime()
			for range each {
				if err := s.kilobyte(from); err != nil {
					m.Fatalf("%s: %v", s.name, err)
				}
			}
			took[s] += s.processorTime() - began
		}
	}
	n := time.Duration(rounds * each)
	m.Logf("processor time of a signature, of %d:\nGo alone: %v", n, (alone / n).Round(time.Microsecond))
	for _, s := range m.senders {
		m.Logf("%s: %v, %.2f times that", s.name, (took[s] / n).Round(time.Microsecond), float64(took[s])/float64(alone))
		for _, id := range s.sent {
			if err := m.inbox.arrives(id); err != nil {
				m.Fatal(err)
			}
			if r, _ := m.inbox.find(id); len(r.keys) != 1 {
				m.Errorf("%s is signed with %v", id, r.keys)
			}
		}
	}
}

// kilobyte sends a usual message.
func (s *sender) kilobyte(from string) error {
	id := fmt.Sprintf("<%d.%s@%s>", len(s.sent), s.name, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+recipient+"\r\nSubject: Your order\r\nDate: Thu, 1 Jan 2026 00:00:00 +0000\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain\r\n\r\n%s", from, id, strings.Repeat("Thank you for your order, which we send soon.\r\n", 18))
	s.sent = append(s.sent, id)
	return submit("127.0.0.1", s.address+":25", "", "bounces@"+from, []byte(text))
}

// bareSignatures is the processor time of signatures without anything else.
func bareSignatures(l *lab, n int) time.Duration {
	l.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		l.Fatal(err)
	}
	hash := sha256.Sum256(nil)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	used := func() time.Duration {
		const thread = 1 // RUSAGE_THREAD
		var r syscall.Rusage
		if err := syscall.Getrusage(thread, &r); err != nil {
			l.Fatal(err)
		}
		return time.Duration(r.Utime.Nano() + r.Stime.Nano())
	}
	began := used()
	for range n {
		if _, err := key.Sign(rand.Reader, hash[:], crypto.SHA256); err != nil {
			l.Fatal(err)
		}
	}
	return used() - began
}

// processorTime is what the agent and the milter used so far, with all their processes.
func (h *mailHost) processorTime() (used time.Duration) {
	h.Helper()
	const tick = time.Second / 100 // of all Linux systems
	files, err := filepath.Glob(h.path("/proc/[0-9]*/stat"))
	if err != nil {
		h.Fatal(err)
	}
	parents, times := map[int]int{}, map[int]time.Duration{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // it ended
		}
		_, rest, _ := strings.Cut(string(text), ") ")
		values := strings.Fields(rest) // from the third on
		number := func(i int) int { n, _ := strconv.Atoi(values[i-3]); return n }
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		parents[pid], times[pid] = number(4), time.Duration(number(14)+number(15))*tick
	}
	for pid, t := range times {
		for p := pid; p > 1; p = parents[p] {
			if p == h.agent.Cmd.Process.Pid || h.signer != nil && p == h.signer.Cmd.Process.Pid {
				used += t
				break
			}
		}
	}
	return used
}
