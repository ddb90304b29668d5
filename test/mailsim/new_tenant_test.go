package mailsim

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/test/guidetest"
)

// TestGiveDomainToAnotherTenant follows both recipes of docs/how-to/customers.md with the real
// command line. It also leaves out each step that is a precaution, which must do harm.
func TestGiveDomainToAnotherTenant(t *testing.T) {
	testenv.MarkSlow(t)
	guide := guidetest.ReadSections(t, "../../docs/how-to/customers.md", "###")
	for _, tt := range []struct {
		heading, from string
		mode          api.DomainMode
		faultWithout  map[string]string // by the beginning of a step
	}{
		{"With CNAMEs", "shop.example", api.ModeCNAME, map[string]string{"Wait 5": "mail", "Purge": "forgery"}},
		{"With a delegation", "cafe.example", api.ModeDelegated,
			map[string]string{"Pause": "mail", "Wait until your": "mail"}},
	} {
		follow := func(t *testing.T, steps []guidetest.Step) (faults map[string]string) {
			host := newRealHost(t)
			synctest.Test(t, func(t *testing.T) {
				s := newHandoverSim(t, host, tt.from, tt.mode)
				for _, step := range steps {
					s.take(step)
					s.watch(time.Second)
				}
				s.checkFormerTenant()
				faults = s.faults
			})
			return faults
		}
		t.Run(tt.heading, func(t *testing.T) {
			if faults := follow(t, guide.Steps(tt.heading)); len(faults) > 0 {
				t.Errorf("faults = %q, want none", faults)
			}
		})
		for _, omitted := range slices.Sorted(maps.Keys(tt.faultWithout)) {
			t.Run(tt.heading+" without "+omitted, func(t *testing.T) {
				isOmitted := func(s guidetest.Step) bool { return strings.Contains(s.Text, "**"+omitted) }
				faults := follow(t, slices.DeleteFunc(guide.Steps(tt.heading), isOmitted))
				if want := tt.faultWithout[omitted]; faults[want] == "" {
					t.Errorf("faults = %q, want %s", faults, want)
				}
			})
		}
	}
}

// A handoverSim has one customer, who moves from the tenant "shop" to "reseller". Each tenant signs
// with a token of its own, and the first keeps every key that it gets.
type handoverSim struct {
	*viewSim
	from string
	old  api.Domain

	sendingTenant string               // "" while the mail is paused
	queue         map[string]time.Time // signed messages that must verify, and when they were last sent
	forgeries     map[string]bool      // messages signed by the former tenant
	faults        map[string]string    // an example of each kind
}

func newHandoverSim(t *testing.T, host *realHost, from string, mode api.DomainMode) *handoverSim {
	s := &handoverSim{
		viewSim:       &viewSim{sendingSim: newSendingSim(t, (*simEnv).startFakeNode, 0), host: host},
		from:          from,
		sendingTenant: "shop",
		queue:         map[string]time.Time{},
		forgeries:     map[string]bool{},
		faults:        map[string]string{},
	}
	s.stopFeed() // the tenants fetch keys themselves
	s.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", fmt.Sprintf(
		`{"mx":[%q],"spf":["ip4:%s"],"tracking":[%q]}`, simBounceMX, simMailAddress, simLinkAddress))
	for _, tenant := range []string{"shop", "reseller"} {
		s.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
		s.Tokens[tenant] = s.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: tenant})
	}
	s.runCommand(fmt.Sprintf("domain add %s --tenant shop --mode %s", from, mode))
	s.old = s.domainOf("shop")
	synctest.Wait()
	s.zones.add(s.old.Records...)
	synctest.Sleep(2 * time.Hour)
	s.watch(time.Second)
	if len(s.faults) > 0 || len(s.forgeries) == 0 {
		t.Fatalf("before the first step, faults = %q, or the tenant has no key", s.faults)
	}
	return s
}

// domainOf returns the one domain of a tenant.
func (s *handoverSim) domainOf(tenant string) api.Domain {
	list := servertest.Decode[api.DomainList](s, s.MustDo(http.StatusOK, "GET", "/v1/domains?tenant="+tenant, ""))
	if len(list.Items) != 1 {
		s.Fatalf("tenant %s has %d domains, want 1", tenant, len(list.Items))
	}
	return s.GetDomainAs("admin", list.Items[0].ID)
}

// take does what a step tells the operator to do.
func (s *handoverSim) take(step guidetest.Step) {
	switch step.Action {
	case "Wait":
		s.watch(step.Wait)
	case "Wait until your mail servers have delivered the customer's queued mail":
		if s.sendingTenant == "" {
			clear(s.queue)
		}
	case "Pause the customer's mail":
		s.sendingTenant = ""
	case "Send as the new tenant":
		s.sendingTenant = "reseller"
	case "Have the customer replace all the NS records":
		s.zones.remove(s.old.Records...)
		fallthrough
	case "Have the customer add the new records":
		exists := func(r api.Record) bool { return s.zones.get(r.Name, r.Type) != nil }
		s.zones.add(slices.DeleteFunc(s.domainOf("reseller").Records, exists)...)
	default:
		if len(step.Commands) != 1 {
			s.Fatalf("unknown step %q", step.Text)
		}
		args := append(slices.Clone(step.Commands[0]), "--yes")
		if i := slices.Index(args, "OLD_ID"); i >= 0 {
			args[i] = s.old.ID
		}
		if i := slices.Index(args, "NEW_ID"); i >= 0 {
			args[i] = s.domainOf("reseller").ID
		}
		code, output := s.runArgs(args)
		for n := 0; code != 0 && step.Action == "Wait until the domain is ready" && n < 15; n++ {
			s.watch(time.Minute)
			code, output = s.runArgs(args)
		}
		if code != 0 {
			s.Fatalf("authd %q = %d %s, want success", args, code, output)
		}
		if step.Action == "Delete the old domain" {
			s.checkFormerTenantIsRefused()
		}
	}
}

// signAs returns a message with the signature of the key that a tenant gets now, or nil.
func (s *handoverSim) signAs(tenant string) []byte {
	resp := s.DoAs(tenant, "GET", "/v1/dkim/"+s.from, "")
	if resp.Code != http.StatusOK {
		return nil
	}
	for _, k := range servertest.Decode[api.VaultSigningReply](s, resp).Data.Selectors {
		block, _ := pem.Decode([]byte(k.PrivateKey))
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		s.must(err)
		return s.sign(messageFrom("help@"+s.from), k.Domain, k.Selector, key.(crypto.Signer))
	}
	return nil
}

// watch lets d pass in a few steps. After each, the customer sends unless its mail is paused, and
// the receivers check all mail that may still be queued.
func (s *handoverSim) watch(d time.Duration) {
	steps := 1 + min(d/time.Hour, 4)
	for range steps {
		synctest.Sleep(d / steps)
		if message := s.signAs("shop"); message != nil {
			s.forgeries[string(message)] = true
		}
		if s.sendingTenant != "" {
			answer, message := s.GetSender("app", s.sendingTenant, s.from), s.signAs(s.sendingTenant)
			if answer.Action != api.ActionSend || message == nil {
				s.faults["stopped"] = servertest.FormatSending(&answer)
				continue
			}
			if err := s.deliver(message, s.from, answer, false); err != nil {
				s.faults["mail"] = err.Error()
			}
			s.queue[string(message)] = time.Now()
		}
		for message, sentAt := range s.queue {
			err := s.deliver([]byte(message), s.from, api.Sender{}, false)
			if err != nil && time.Since(sentAt) < queueLifetime {
				s.faults["mail"] = "queued: " + err.Error()
			}
		}
	}
}

func (s *handoverSim) checkFormerTenantIsRefused() {
	if s.GetSender("app", "shop", s.from).Action == api.ActionSend {
		s.faults["approval"] = "the sender request says send"
	}
	if s.signAs("shop") != nil {
		s.faults["key"] = "the former tenant gets a key"
	}
}

// checkFormerTenant checks that an hour after the last step, only the new tenant can send.
func (s *handoverSim) checkFormerTenant() {
	s.watch(time.Hour)
	s.checkFormerTenantIsRefused()
	for message := range s.forgeries {
		for _, r := range s.receivers {
			if r.checkDKIM([]byte(message), s.from) == nil {
				s.faults["forgery"] = "the " + r.name + " receiver accepts a key of the former tenant"
			}
		}
	}
	if s.sendingTenant != "reseller" {
		s.faults["goal"] = "the new tenant does not send"
	}
}
