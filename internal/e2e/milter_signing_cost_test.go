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

	"authd/api"
)

// TestMilterSigningCPUCost sends the same 1 kB messages through Postfix with the agent, with
// OpenDKIM and with rspamd, and measures the CPU time of the signing programs, excluding Postfix.
// The baseline is the same number of bare RSA-2048 signatures in Go.
//
//	AUTHD_SIGNATURES=5000 go test ./internal/e2e -run MilterSigningCPUCost -v -timeout 1h
func TestMilterSigningCPUCost(t *testing.T) {
	requireMailServers(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	const rounds = 10
	perRound := 2
	if n, err := strconv.Atoi(os.Getenv("AUTHD_SIGNATURES")); err == nil {
		perRound = max(perRound, n/rounds)
	}
	m := startMailLab(l, newMailCustomers(1)[:2], func(m *mailLab) []*mailHost {
		m.mustRunCLI("pool", "set", "default", "--algorithms", "rsa")
		return m.startAllMilters()
	})
	from := m.customers[0].fromDomain
	m.verifyDomain(m.customers[0].domainID, api.DomainVerified)
	m.forEachSender(func(s *mailSender) error {
		return s.sendUntilReplyMatches(from, func(err error) bool { return err == nil })
	})
	baseline := time.Duration(0)
	took := map[*mailSender]time.Duration{}
	for range rounds {
		baseline += bareRSASigningTime(l, perRound)
		for _, s := range m.senders {
			before := s.signerCPUTime()
			for range perRound {
				if err := s.sendTypicalMessage(from); err != nil {
					m.Fatalf("%s: %v", s.name, err)
				}
			}
			took[s] += s.signerCPUTime() - before
		}
	}
	n := time.Duration(rounds * perRound)
	m.Logf("CPU time per signature, over %d signatures:\nbare Go: %v", n, (baseline / n).Round(time.Microsecond))
	for _, s := range m.senders {
		m.Logf("%s: %v, %.2f times that", s.name, (took[s] / n).Round(time.Microsecond), float64(took[s])/float64(baseline))
		for _, id := range s.acceptedMessageIDs {
			if err := m.inbox.waitForMessage(id); err != nil {
				m.Fatal(err)
			}
			if r, _ := m.inbox.lookupMessage(id); len(r.signingKeyNames) != 1 {
				m.Errorf("%s is signed with %v, want one signature", id, r.signingKeyNames)
			}
		}
	}
}

// sendTypicalMessage sends a plain text message of about 1 kB.
func (s *mailSender) sendTypicalMessage(from string) error {
	id := fmt.Sprintf("<%d.%s@%s>", len(s.acceptedMessageIDs), s.name, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+recipientAddress+"\r\nSubject: Your order\r\nDate: Thu, 1 Jan 2026 00:00:00 +0000\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain\r\n\r\n%s", from, id, strings.Repeat("Thank you for your order, which we send soon.\r\n", 18))
	s.acceptedMessageIDs = append(s.acceptedMessageIDs, id)
	return submitSMTP("127.0.0.1", s.address+":25", "", "bounces@"+from, []byte(text))
}

// bareRSASigningTime returns the CPU time that crypto/rsa needs for n RSA-2048 signatures.
func bareRSASigningTime(l *lab, n int) time.Duration {
	l.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		l.Fatal(err)
	}
	hash := sha256.Sum256(nil)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	threadTime := func() time.Duration {
		const thread = 1 // RUSAGE_THREAD
		var r syscall.Rusage
		if err := syscall.Getrusage(thread, &r); err != nil {
			l.Fatal(err)
		}
		return time.Duration(r.Utime.Nano() + r.Stime.Nano())
	}
	before := threadTime()
	for range n {
		if _, err := key.Sign(rand.Reader, hash[:], crypto.SHA256); err != nil {
			l.Fatal(err)
		}
	}
	return threadTime() - before
}

// signerCPUTime returns the CPU time used so far by the agent and the signing milter, including
// their running descendants.
func (h *mailHost) signerCPUTime() (used time.Duration) {
	h.Helper()
	const tick = time.Second / 100 // USER_HZ is 100 on Linux
	files, err := filepath.Glob(h.pathFromOutside("/proc/[0-9]*/stat"))
	if err != nil {
		h.Fatal(err)
	}
	parents := map[int]int{}
	times := map[int]time.Duration{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // the process has exited
		}
		_, rest, _ := strings.Cut(string(text), ") ")
		values := strings.Fields(rest) // starts at field 3 of proc(5)
		number := func(i int) int { n, _ := strconv.Atoi(values[i-3]); return n }
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		parents[pid], times[pid] = number(4), time.Duration(number(14)+number(15))*tick
	}
	for pid, t := range times {
		for p := pid; p > 1; p = parents[p] {
			if p == h.agent.Cmd.Process.Pid || h.externalMilter != nil && p == h.externalMilter.Cmd.Process.Pid {
				used += t
				break
			}
		}
	}
	return used
}
