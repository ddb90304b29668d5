package mailsim

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/test/guidetest"
)

// TestEndReplay follows "A signed message is being resent" in docs/how-to/theft.md with the real
// command line. It also tries the shortcuts of which the guide warns.
func TestEndReplay(t *testing.T) {
	const own, second = "spammer.example", "platform.example"
	const emergency = "start-emergency " + own + " " + second
	for _, tt := range []struct {
		name      string
		edits     []string // of the guide
		wantValid []string // the signatures that the copy keeps
	}{
		{"as written", nil, nil},
		{"only the tenant's keys", []string{emergency, "start-emergency --tenant spammer"}, []string{second}},
		{"only a suspension", []string{"authd rotation", "#"}, []string{second, own}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			guide := guidetest.ReadSections(t, "../../docs/how-to/theft.md", "##", tt.edits...)
			host := newRealHost(t)
			synctest.Test(t, func(t *testing.T) {
				s := newReplaySim(t, host)
				resent := s.signWithAllKeys(own)
				s.expectValid("the first copy", resent, second, own)
				for _, step := range guide.Steps("A signed message is being resent") {
					for _, args := range step.Commands {
						s.mustRun(strings.Join(args, " "))
					}
				}
				for range 75 / 5 {
					synctest.Wait()
					if a := s.GetSender("app", "shop", "shop.example"); a.Action != api.ActionSend {
						t.Fatalf("another tenant's sender = %+v, want send", a)
					}
					s.expectValid("another tenant's mail", s.signWithAllKeys("shop.example"), second, "shop.example")
					for _, r := range s.receivers {
						s.validSigners(r, resent) // keeps the old keys in the cache
					}
					synctest.Sleep(5 * time.Minute)
				}
				s.expectValid("a copy after 75 minutes", resent, tt.wantValid...)
			})
		})
	}
}

// A replaySim is a platform that adds a second signature to the mail of a spammer and a shop.
type replaySim struct{ *viewSim }

func newReplaySim(t *testing.T, host *realHost) replaySim {
	s := replaySim{&viewSim{sendingSim: newSendingSim(t, (*simEnv).startFakeNode, 0), host: host}}
	s.stopFeed() // the test fetches keys itself
	for _, tenant := range []string{"platform", "spammer", "shop"} {
		s.mustRun("tenant add " + tenant)
		s.mustRun("domain add " + tenant + ".example --pool main --tenant " + tenant)
		synctest.Wait()
		s.zones.add(s.GetDomainAs("admin", tenant+".example").Records...)
	}
	synctest.Sleep(3 * time.Hour)
	s.mustRun("pool set main --cosigning-domain platform.example")
	return s
}

func (s replaySim) mustRun(command string) {
	s.Helper()
	if code, output := s.runCommand(command + " --yes"); code != 0 {
		s.Fatalf("authd %s = %d %s, want success", command, code, output)
	}
}

// signWithAllKeys returns a message from domain, signed with each key that a mail server gets now.
func (s replaySim) signWithAllKeys(domain string) []byte {
	message := messageFrom("news@" + domain)
	for _, k := range s.GetSigningKeys("signer", "/v1/dkim/"+domain).Selectors {
		block, _ := pem.Decode([]byte(k.PrivateKey))
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		s.must(err)
		message = s.sign(message, k.Domain, k.Selector, key.(crypto.Signer))
	}
	return message
}

// validSigners returns the sorted d= tags of those signatures of message that r accepts.
func (s replaySim) validSigners(r *simReceiver, message []byte) (domains []string) {
	lookup := func(name string) ([]string, error) { return r.resolve(name, "TXT"), nil }
	results, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{LookupTXT: lookup})
	s.must(err)
	for _, result := range results {
		if result.Err == nil {
			domains = append(domains, result.Domain)
		}
	}
	slices.Sort(domains)
	return domains
}

func (s replaySim) expectValid(subject string, message []byte, want ...string) {
	s.Helper()
	for _, r := range s.receivers {
		if got := s.validSigners(r, message); !slices.Equal(got, want) {
			s.Fatalf("the %s receiver accepts the signatures of %q in %s, want %q", r.name, got, subject, want)
		}
	}
}
