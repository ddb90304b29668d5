package main

import (
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// This test runs a few rotations in accelerated time, to detect verification failures without the
// long "LIFE=10000 make chaos".
func TestMailVerifiesDuringAcceleratedRotation(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping in short mode: takes a minute and needs nft; run make test-all")
	}
	dir := t.TempDir()
	authd := filepath.Join(dir, "authd")
	chaos := filepath.Join(dir, "chaos")
	goBuild(t, authd, "-tags", "lab", "authd/cmd/authd")
	goBuild(t, chaos, "authd/bench/chaos")
	out, err := exec.Command(chaos, "-binary", authd, "-dir", filepath.Join(dir, "run"),
		"-life", "30", "-domains", "60", "-watched", "30", "-scale",
		"50000", "-seed", "1", "-limit", "2m").CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatalf("chaos -life failed: %v", err)
	}
}

// The cache must be as stale as the TTLs allow, but no more.
func TestCacheReturnsOldestUnexpiredAnswer(t *testing.T) {
	clock := newScaledClock(1000)
	c := &stalestResolverCache{clock: clock, entriesByName: map[string][]cacheEntry{}}
	start := clock.now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	store := func(seconds int, text string, ttl int) {
		c.store("x.", txtAnswer{text, time.Duration(ttl) * time.Second}, at(seconds))
	}
	store(0, "", 300)
	store(100, "", 300) // still absent
	store(200, "a", 3600)
	store(500, "b", 300)
	store(450, "a", 3600) // arrives out of order
	store(600, "b", 300)
	for _, want := range []struct {
		seconds int
		text    string
		ok      bool
	}{
		{-1, "", false},
		{0, "", true},
		{250, "", true},
		{399, "", true},
		{400, "a", true},
		{700, "a", true},
		{3799, "a", true},
		{3800, "a", true}, // refreshed at 450
		{4049, "a", true},
		{4050, "", false}, // b expired long ago
	} {
		if text, ok := c.answerAt("x.", at(want.seconds)); text != want.text || ok != want.ok {
			t.Errorf("answerAt(%d s) = %q, %t, want %q, %t", want.seconds, text, ok, want.text, want.ok)
		}
	}
	if text := c.describe("x."); strings.Count(text, " to ") != 4 {
		t.Errorf("describe() = %s, want 4 entries", text)
	}
}

func TestParseTXTAnswer(t *testing.T) {
	soa := &dns.SOA{Hdr: dns.RR_Header{Name: "x.", Rrtype: dns.TypeSOA, Ttl: 3600}, Minttl: 300}
	txt := &dns.TXT{Hdr: dns.RR_Header{Name: "x.", Rrtype: dns.TypeTXT, Ttl: 60}, Txt: []string{"v=DKIM1; ", "p=abc"}}
	for name, c := range map[string]struct {
		reply   dns.Msg
		want    txtAnswer
		wantErr bool
	}{
		"strings are joined": {
			reply: dns.Msg{Answer: []dns.RR{txt}},
			want:  txtAnswer{"v=DKIM1; p=abc", time.Minute},
		},
		"NODATA": {reply: dns.Msg{Ns: []dns.RR{soa}}, want: txtAnswer{"", 5 * time.Minute}},
		"NXDOMAIN": {
			reply: dns.Msg{MsgHdr: dns.MsgHdr{Rcode: dns.RcodeNameError}, Ns: []dns.RR{soa}},
			want:  txtAnswer{"", 5 * time.Minute},
		},
		"REFUSED": {reply: dns.Msg{MsgHdr: dns.MsgHdr{Rcode: dns.RcodeRefused}}, wantErr: true},
		"truncated": {
			reply:   dns.Msg{MsgHdr: dns.MsgHdr{Truncated: true}, Answer: []dns.RR{txt}},
			wantErr: true,
		},
		"negative answer without SOA": {reply: dns.Msg{}, wantErr: true},
	} {
		if got, err := parseTXTAnswer(&c.reply); got != c.want || (err != nil) != c.wantErr {
			t.Errorf("%s: parseTXTAnswer() = %+v, %v, want %+v, error: %t", name, got, err, c.want, c.wantErr)
		}
	}
}

func TestScaledClock(t *testing.T) {
	s := &scaledClock{scaledStartUnix: 1_000_000, realStart: time.Unix(50, 0), factor: 8000}
	if got := s.fromReal(time.Unix(51, 0)); !got.Equal(time.Unix(1_008_000, 0)) {
		t.Errorf("fromReal(start + 1s) = %d, want 1008000", got.Unix())
	}
	if got := s.realDuration(8 * time.Hour); got != 3600*time.Millisecond {
		t.Errorf("realDuration(8h) = %s, want 3.6s", got)
	}
	if s.envVar() != "AUTHD_LAB_TIME=1000000,50000000000,8000" {
		t.Errorf("envVar() = %q, want AUTHD_LAB_TIME=1000000,50000000000,8000", s.envVar())
	}
}

func TestVerifierAllowsOnlyDocumentedExceptions(t *testing.T) {
	const day = 24 * 60
	at := func(minute int) time.Time { return time.Unix(1e9+60*int64(minute), 0) }
	// Key a signs from minute 0, and its successor b is published at minute 10.
	for _, tt := range []struct {
		name               string
		leaked             string // the key that is reported at minute 20
		switchAt, revokeAt int
		failing            string // the key whose mail fails
		failAt             int
		wantProblems       int
	}{
		{"on time", "", 70, 70 + 22*day, "", 0, 0},
		{"early switch", "", 69, 70 + 22*day, "", 0, 1},
		{"early revocation", "", 70, 69 + 22*day, "", 0, 1},
		{"leaked key", "a", 75, 85, "a", 86, 0},
		{"leaked key fails before its revocation", "a", 75, 85, "a", 84, 1},
		{"no grace period", "a", 75, 84, "", 0, 1},
		{"innocent key revoked, leaked key kept", "b", 75, 85, "a", 86, 3},
		{"node lacks an urgent key", "a", 75, 85, "b", 76, 0},
		{"urgent key did not wait for the node", "a", 74, 85, "b", 76, 1},
		{"node lacks a planned key", "", 75, 75 + 22*day, "b", 76, 1},
		{"no key despite a successor", "a", 75, 85, "", 76, 1},
	} {
		l := &lifecycleTest{
			out: io.Discard, clock: newScaledClock(1), statsByTransition: map[string]*transitionStats{},
			histories: map[string]*domainHistory{}, exceptionCounts: map[string]int{},
		}
		if tt.leaked != "" {
			report := &leakReport{sentAt: at(20), decidedBy: at(20), acknowledged: true}
			report.Selector = tt.leaked
			l.history("").leaks = []*leakReport{report}
		}
		emit := func(minute int, step, key string) {
			e := keyEvent{Time: at(minute), Type: "key." + step}
			if step == "standby" || step == "retired" {
				e.Type = "key"
				e.Data.After.Stage = step
			}
			e.Data.Key.Selector, e.Data.Key.Fingerprint = key, key
			l.handleEvent(&e)
		}
		emit(-1, "standby", "a")
		emit(0, "activated", "a")
		emit(10, "standby", "b")
		emit(tt.switchAt, "retired", "a")
		emit(tt.switchAt, "activated", "b")
		emit(tt.revokeAt, "revoked", "a")
		if tt.failAt != 0 {
			l.failures = []mailFailure{{fingerprint: tt.failing, start: at(tt.failAt), end: at(tt.failAt)}}
		}
		l.judgeFailures()
		if l.numProblems != tt.wantProblems {
			t.Errorf("%s: got %d problems, want %d", tt.name, l.numProblems, tt.wantProblems)
		}
	}
}

func TestShortRunNeedsVerifiedMail(t *testing.T) {
	o := options{targetRotations: 30}
	l := &lifecycleTest{numRotations: 30, statsByTransition: map[string]*transitionStats{}}
	if l.passed(o) {
		t.Error("passed() without any verification = true, want false")
	}
	l.statsByTransition[transitionKinds[0]] = &transitionStats{checksOfLaterMail: 1}
	if !l.passed(o) {
		t.Error("passed() with one verification = false, want true")
	}
}
