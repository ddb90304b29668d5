package signer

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

var unlistedClient = smtpClient{host: "app.example", address: "203.0.113.9", family: milter.FamilyInet}

func TestUnlistedClientIsToldWithoutNode(t *testing.T) {
	env := startMilter(t, nil)
	var log bytes.Buffer
	env.server.logger = slog.New(slog.NewTextHandler(&log, nil))
	env.cluster.SetDown(true, "one", "two")
	env.macros = map[milter.MacroName]string{milter.MacroQueueId: "4F1A2"}
	header := append(typicalHeader(sampleFromDomain), headerField{"DKIM-Signature", "d=" + sampleFromDomain})
	_, reply := env.passThroughMilter(t, unlistedClient, header, "x\r\n")
	if want := `^451 .*trusted_networks: 203\.0\.113\.9\.`; !regexp.MustCompile(want).MatchString(reply) {
		t.Errorf("reply = %q, want a match for %q", reply, want)
	}
	if want := "queue_id=4F1A2 origin=203.0.113.9\n"; !strings.Contains(log.String(), want) {
		t.Errorf("log = %q, want %q", &log, want)
	}
	if got := env.server.ListUnsigned(); len(got) != 1 || got[0].Count != 1 || got[0].LastOrigin != "203.0.113.9" {
		t.Errorf("ListUnsigned() = %+v, want one message from 203.0.113.9", got)
	}
}

func TestUnsignedMailIsLoggedEachMinuteAndReportedForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c unsignedCounter
		numLogged := 0
		for range 180 {
			if c.add(api.UnsignedForwardedDeferred, "198.51.100.7") {
				numLogged++
			}
			time.Sleep(time.Second)
		}
		if numLogged != 3 {
			t.Errorf("three minutes of forwarded mail logged %d lines, want 3", numLogged)
		}
		time.Sleep(59 * time.Minute)
		want := api.UnsignedMail{Cause: api.UnsignedForwardedDeferred, Count: 180, AgeSeconds: 3541, LastOrigin: "198.51.100.7"}
		if got := c.listRecent(); len(got) != 1 || got[0] != want {
			t.Errorf("after 59 minutes, listRecent() = %+v, want %+v", got, want)
		}
		time.Sleep(time.Minute)
		if got := c.listRecent(); len(got) != 0 {
			t.Errorf("after an hour, listRecent() = %+v, want none", got)
		}
	})
}

// The report is a header of the request for changes, which a node refuses if it is too long.
func TestReportNamesOnlyValidDomains(t *testing.T) {
	env := startMilter(t, nil)
	invalid := strings.Repeat("&", 200) + ".example"
	for from, want := range map[string]string{"My-Company.example": "my-company.example", invalid: "an invalid domain"} {
		env.cluster.NoKeyReasons[strings.ToLower(from)] = api.CodeNoSigningDomain + ": no domain"
		_, reply := env.passThroughMilter(t, localClient, typicalHeader(from), "x\r\n")
		got := env.server.unsigned.listRecent()
		if len(got) != 1 || got[0].LastOrigin != want || !strings.Contains(reply, want) {
			t.Errorf("mail from %s got %q, and the report is %+v, want %q in both", from, reply, got, want)
		}
	}
}
