package signer

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/keys"
	"authd/keys/keystest"
)

// A rawMessage is a message as a mail server passes it to the milter.
type rawMessage struct {
	login, mailFrom string
	header          []headerField
	body            string
}

// packets returns a whole milter session that carries m.
func (m rawMessage) packets() (session []byte) {
	add := func(parts ...string) {
		packet := strings.Join(parts, "\x00")
		session = append(binary.BigEndian.AppendUint32(session, uint32(len(packet))), packet...)
	}
	add("O\x00\x00\x00\x06\x00\x00\x01\xff\x00\x1f\xff\xff")
	add("Clocalhost", "4\x00\x01127.0.0.1", "")
	add("DM{auth_authen}", m.login, "")
	add("M<"+m.mailFrom+">", "")
	for _, f := range m.header {
		add("L"+f.name, f.value, "")
	}
	add("N")
	for chunk := range slices.Chunk([]byte(m.body), 4<<10) {
		add("B" + string(chunk))
	}
	add("E")
	return session
}

// verdict matches the milter's reply that signs, defers or rejects a message.
var verdict = regexp.MustCompile(`DKIM-Signature|y451 4\.|y550 5\.`)

// cpuTime passes m to the milter, and returns the CPU time that the process used meanwhile.
//
// GOMAXPROCS must be 1. Linux adds the time of a thread on another processor only when that thread
// sleeps, or at a timer tick, so most of the milter's work could otherwise be missing.
func (env *milterEnv) cpuTime(t testing.TB, m rawMessage) time.Duration {
	t.Helper()
	now := func() time.Duration {
		var used unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &used); err != nil {
			t.Fatal(err)
		}
		return time.Duration(used.Nano())
	}
	session := m.packets()
	c, err := net.Dial("tcp", env.address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	start := now()
	if _, err := c.Write(session); err != nil {
		t.Fatal(err)
	}
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	replies, err := io.ReadAll(c)
	used := now() - start
	if err != nil || !verdict.Match(replies) {
		t.Fatalf("the milter replied %.200q, %v; want a signature or a rejection", replies, err)
	}
	return used
}

// Each part of a message is filled with each text that could make a parser go back. The message may
// cost a fixed multiple of an ordinary one of the same size, which quadratic work exceeds. The test
// compares CPU times, because a parser can be slow without allocating. Their ratio depends neither
// on the speed of the machine nor on its other processes.
func TestMilterCostIsLinear(t *testing.T) {
	const (
		size     = 48_000 // just below maxSignedFieldBytes
		maxRatio = 20
		numTries = 5 // garbage collection and other goroutines disturb a measurement
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	env := startMilter(t, nil)
	key, err := keystest.NewSource().TakePair(t.Context(), keys.Ed25519) // RSA would hide other costs
	if err != nil {
		t.Fatal(err)
	}
	env.addCustomer(t, sampleFromDomain, key)
	env.cluster.SigningDocsByDomain["shop/"+sampleFromDomain] = env.cluster.SigningDocsByDomain[sampleFromDomain]
	env.cluster.Alignments = map[agenttest.Sender]api.AlignmentResult{
		{"shop", sampleFromDomain, sampleFromDomain}: api.AlignmentOwnDomain,
	}
	const sender = "news@" + sampleFromDomain
	withFields := func(fields ...headerField) rawMessage {
		return rawMessage{mailFrom: sender, header: append([]headerField{{"From", sender}}, fields...)}
	}
	withFrom := func(login, from string) rawMessage {
		return rawMessage{login: login, mailFrom: sender, header: []headerField{{"From", from}}}
	}
	parts := map[string]func(text string) rawMessage{
		"list":          func(s string) rawMessage { return withFields(headerField{"To", s}) },
		"message IDs":   func(s string) rawMessage { return withFields(headerField{"References", s}) },
		"field name":    func(s string) rawMessage { return withFields(headerField{s, "a"}) },
		"From: name":    func(s string) rawMessage { return withFrom("", s+" <"+sender+">") },
		"From: comment": func(s string) rawMessage { return withFrom("", sender+" ("+s+")") },
		"From: domain":  func(s string) rawMessage { return withFrom("", "a@"+s) },
		"From: shorter domain": func(s string) rawMessage {
			return withFrom("", "a@"+strings.ToValidUTF8(s[:maxFromFieldBytes-100], ""))
		},
		"tenant's From": func(s string) rawMessage { return withFrom("shop", s+" <"+sender+">") },
		"MAIL FROM": func(s string) rawMessage {
			m := withFrom("shop", sender)
			m.mailFrom = "a@" + strings.ToValidUTF8(s[:maxSMTPCommandPacketBytes-100], "")
			return m
		},
		"many fields": func(s string) rawMessage {
			return withFields(slices.Repeat([]headerField{{"To", s[:48]}}, len(s)/48)...)
		},
		"field after many others": func(s string) rawMessage {
			return withFields(append(slices.Repeat([]headerField{{"To", "a"}}, 250), headerField{"Subject", s})...)
		},
		"Received fields": func(s string) rawMessage {
			// The milter would stop at a longer field, or at one with an encoded word.
			field := headerField{"Received", strings.ReplaceAll(s[:960], "=?", "=")}
			return withFields(slices.Repeat([]headerField{field}, len(s)/960)...)
		},
		"body": func(s string) rawMessage {
			m := withFields()
			m.body = s
			return m
		},
	}
	var distinct strings.Builder // Punycode reads a label once for each distinct character
	for r := '\u4e00'; distinct.Len() < size; r++ {
		distinct.WriteRune(r)
	}
	units := []string{
		"a", "a,", ",", "(", "(,", "(a)", ")", "<", "<,", "<a@b.test>", `"`, `",`, `\`, `"\`, "a@b.test,", "a.", "a:", "@[",
		"=?", "=?,", "=?a,,,,,,,,", "=?utf-8?q?a?= ", " ", "\n", "\r\n", "\n ", "a\n ", "\xff", "xn--a.",
		"by ", "with ", "[::1]", "192.0.2.30 ", "1:", "1.(",
		strings.Repeat(" ", 70) + "\n ", strings.Repeat("\u2003", 20) + "\n ", distinct.String(),
	}
	fill := func(unit string) string { return strings.Repeat(unit, size/len(unit)) }

	// The median ignores a disturbance in either direction. The minimum would select one.
	measureOrdinary := func() time.Duration {
		times := make([]time.Duration, numTries)
		for i := range times {
			times[i] = env.cpuTime(t, parts["list"](fill("a@b.test,")))
		}
		runtime.GC() // so that none is running during the next measurement
		slices.Sort(times)
		return times[numTries/2]
	}
	ordinary := measureOrdinary()
	for name, build := range parts {
		for _, unit := range units {
			m := build(fill(unit))
			ratio := float64(env.cpuTime(t, m)) / float64(ordinary)
			for try := 1; try < numTries && ratio > maxRatio; try++ {
				// One disturbance can outlast all tries, so compare with a measurement from the same time.
				ordinary := measureOrdinary()
				ratio = float64(env.cpuTime(t, m)) / float64(ordinary)
			}
			if ratio > maxRatio {
				t.Errorf("%s filled with %.20q costs %.0f times as much as an ordinary list, want at most %d",
					name, unit, ratio, maxRatio)
			}
		}
	}
}

// BenchmarkFirstMessage measures a customer's first message, for which the agent has stored the key, but
// not yet parsed it. The client's time counts too.
func BenchmarkFirstMessage(b *testing.B) {
	env := startMilter(b, nil)
	list := agenttest.FeedPage("", 1)
	for i := range b.N {
		list.Items = append(list.Items, agenttest.RSAFeedItem(fmt.Sprintf("d%d.example", i)))
	}
	env.cluster.FeedPages = map[string]api.SigningChanges{"": list}
	ctx, cancel := context.WithCancel(b.Context())
	env.cluster.BeforeNextReply = func() { env.cluster.BeforeNextReply = cancel } // at the second page
	env.server.store.Run(ctx)
	body := strings.Repeat(strings.Repeat("x", 78)+"\r\n", 50)
	b.ResetTimer()
	for _, item := range list.Items {
		env.cpuTime(b, rawMessage{header: typicalHeader(item.From), body: body})
	}
	if got := env.server.Stats().Signed; got != uint64(b.N) {
		b.Errorf("%d of %d messages were signed", got, b.N)
	}
}

// However a sender fills its messages, as many as the milter has connections must fit into 384 MiB. The
// rest of a gigabyte is for garbage and keys. The test has a tenth of those connections and large headers.
func TestMessagesInProgressNeedLittleMemory(t *testing.T) {
	const numMessages, maxBytes = maxMilterConns / 10, 384 << 20 / 10
	env := startMilter(t, nil)
	env.addCustomer(t, sampleFromDomain, keystest.Pair(0), keystest.Pair(1), keystest.Pair(2))
	env.server.trustedLogins = []string{"app"}
	env.server.largeHeaders = make(chan struct{}, maxLargeHeaders/10)
	liveHeap := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	for _, tt := range []struct {
		name                 string
		numFields, fieldSize int
		numBlankLines        int
		wantAccepted         int
	}{
		{"To", 1, 9_900, 10_000, numMessages},
		{"To", 1, 9_900, 500_000, 0},
		{"To", 3, 33_000, 10_000, maxLargeHeaders / 10},
		{"To", 30, 33_000, 0, 0},
		{"Received", 30, 33_000, 0, 0},
		{"X-Unsigned", 30, 33_000, 0, numMessages},
	} {
		before, numAccepted := liveHeap(), 0
		sessions := make([]*milterSession, numMessages)
		for i := range sessions {
			s := &milterSession{server: env.server, login: "app", header: &mailHeader{fieldCountByName: map[string]int{}}}
			s.Header("From", "a@"+sampleFromDomain, nil)
			for range tt.numFields {
				s.Header(tt.name, strings.Repeat("a@b.test, ", tt.fieldSize/10), nil) // so long that the agent folds it
			}
			if s.rejection == nil {
				s.rejection = s.decide(nil)
			}
			for chunk := range slices.Chunk(bytes.Repeat([]byte("\r\n"), tt.numBlankLines), 4<<10) {
				s.BodyChunk(chunk, nil)
			}
			if s.rejection == nil {
				numAccepted++
			}
			sessions[i] = s
		}
		if got := liveHeap() - before; got > maxBytes || numAccepted != tt.wantAccepted {
			t.Errorf("%+v: %d messages are accepted, and all hold %d bytes, want at most %d", tt, numAccepted, got, maxBytes)
		}
		for _, s := range sessions {
			s.resetMessage()
		}
	}
}

func TestLargeHeaderWaitsForRoom(t *testing.T) {
	env := startMilter(t, nil)
	for range maxLargeHeaders {
		env.server.largeHeaders <- struct{}{}
	}
	header := append(typicalHeader(sampleFromDomain), headerField{"Cc", strings.Repeat(" a@b.test,\r\n", 999) + " a@b.test"})
	if _, reply := env.passThroughMilter(t, localClient, header, "x\r\n"); !strings.HasPrefix(reply, "451 4.3.2") {
		t.Errorf("reply without room = %q, want 451 4.3.2", reply)
	}
	env.checkStillSigns(t)
	<-env.server.largeHeaders
	for range 2 {
		if _, reply := env.passThroughMilter(t, localClient, header, "x\r\n"); reply != "" {
			t.Errorf("reply with room for one = %q, want none", reply)
		}
	}
}
