package agent

import (
	"bytes"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/d--j/go-milter"

	"authd/api"
)

// relayedMacros are those of a Postfix that relays a message for a client in mynetworks.
var relayedMacros = map[milter.MacroName]string{
	milter.MacroClientConnections: "0",
	milter.MacroRcptMailer:        "smtp",
	milter.MacroQueueId:           "4F1A2",
}

var unlistedClient = smtpClient{host: "app.example", address: "203.0.113.9", family: milter.FamilyInet}

func TestUnlistedClientIsToldWithoutNode(t *testing.T) {
	env := startMilter(t, nil)
	var log bytes.Buffer
	env.filter.logger = slog.New(slog.NewTextHandler(&log, nil))
	env.checkStillSigns(t) // the key is now in memory
	env.cluster.setDown(true, "one", "two")
	env.macros = relayedMacros
	for _, tt := range []struct {
		from, signature string
		wantDeferred    bool
	}{
		{sampleFromDomain, "v=1; d=other.example; z=d=" + sampleFromDomain, true},
		{sampleFromDomain, "v=1;\n\td = " + strings.ToUpper(sampleFromDomain) + "; s=old", false},
		{"unused.example", "", false},
		{"", "", false},
	} {
		header := append(typicalHeader(tt.from), headerField{"DKIM-Signature", tt.signature})
		_, reply := env.passThroughMilter(t, unlistedClient, header, "x\r\n")
		isTold := regexp.MustCompile(`^451 .*trusted_networks: 203\.0\.113\.9\.`).MatchString(reply)
		if isTold != tt.wantDeferred || !isTold && reply != "" {
			t.Errorf("mail from %q with the signature %q got %q, want deferred = %t",
				tt.from, tt.signature, reply, tt.wantDeferred)
		}
	}
	if want := "queue_id=4F1A2 from=" + sampleFromDomain + " origin=203.0.113.9\n"; !strings.Contains(log.String(), want) {
		t.Errorf("log = %q, want %q", &log, want)
	}
	if want := `messages_deferred_total{reason="untrusted_client"} 1`; !strings.Contains(env.metrics(), want) {
		t.Errorf("metrics = %s, want %s", env.metrics(), want)
	}
	c := config{Milter: milterConfig{Listen: []string{env.address}}}
	env.filter.settingsHash = "old"
	warnings, err := c.checkReport("new")
	const want = `older settings.*\n.*has deferred 1 message .*last from 203\.0\.113\.9`
	if err != nil || !regexp.MustCompile(want).MatchString(strings.Join(warnings, "\n")) {
		t.Errorf("checkReport() = %q, %v, want a match for %q", warnings, err, want)
	}
}

func TestSignedMailThatReturnsIsNotReported(t *testing.T) {
	env := startMilter(t, nil)
	header := append(withHops(sampleFromDomain, outsideHop), headerField{"DKIM-Signature", "d=" + sampleFromDomain})
	_, reply := env.passThroughMilter(t, localClient, header, "x\r\n")
	if got := env.filter.unsigned.listRecent(); reply != "" || len(got) > 0 {
		t.Errorf("reply = %q, and report = %+v, want neither", reply, got)
	}
}

// Postfix never expires a message from sendmail that a milter defers.
func TestForwardedMailFromSendmailNeverWaits(t *testing.T) {
	env := startMilter(t, nil)
	env.macros = relayedMacros
	env.clientPort = 0
	env.mailFrom = "b@bounce." + sampleFromDomain
	for _, isDown := range []bool{false, true} {
		env.cluster.setDown(isDown, "one", "two")
		for _, from := range []string{sampleFromDomain, "new.example", "imported.example", "other.example"} {
			if env.signs(t, localClient, withHops(from, outsideHop)) {
				t.Errorf("forwarded mail from %s is signed", from)
			}
		}
		if got := env.filter.numDeferredUnavailable.Load(); got != 0 {
			t.Errorf("%d messages are counted as deferred, which pages the operator, want none", got)
		}
	}
	if _, reply := env.passThroughMilter(t, localClient, typicalHeader("new.example"), "x\r\n"); !strings.HasPrefix(reply, "451") {
		t.Errorf("a local program's own mail without a key got %q, want 451", reply)
	}
}

func TestUnsignedMailIsLoggedEachMinuteAndReportedForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c unsignedCounter
		numLogged := 0
		for range 180 {
			if c.add(api.UnsignedForwardedPassed, "198.51.100.7") {
				numLogged++
			}
			time.Sleep(time.Second)
		}
		if numLogged != 3 {
			t.Errorf("three minutes of forwarded mail logged %d lines, want 3", numLogged)
		}
		time.Sleep(59 * time.Minute)
		want := api.UnsignedMail{Cause: api.UnsignedForwardedPassed, Count: 180, AgeSeconds: 3541, LastOrigin: "198.51.100.7"}
		if got := c.listRecent(); len(got) != 1 || got[0] != want {
			t.Errorf("after 59 minutes, listRecent() = %+v, want %+v", got, want)
		}
		time.Sleep(time.Minute)
		if got := c.listRecent(); len(got) != 0 {
			t.Errorf("after an hour, listRecent() = %+v, want none", got)
		}
	})
}
