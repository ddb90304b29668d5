package apiserver_test

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"authd/api"
)

// A provider blocks authd, and the customer changes nothing. Whatever an emergency does to the keys,
// the customer must not be asked for a repair, and mail must resume.
func TestEmergencyDoesNotBlameBlockedCustomer(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		for _, stopSigning := range []bool{false, true} {
			env := newTestEnv(t)
			env.SetDNSVerification(true)
			env.AddMailServers()
			d := env.AddDomain("acme", "send.shop.example", mode)
			env.SetCustomerRecords(d, "")
			check := func() {
				env.DNS.ResolvedTXT = map[string]string{}
				for _, k := range env.GetDetails(d.ID).Keys {
					env.DNS.ResolvedTXT[k.Selector+"._domainkey."+d.Name] = k.PublicKey
				}
				env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
				env.RunKeyJobs()
			}
			check()
			env.DNS.Err = errors.New("timeout")
			check()
			env.AdvanceTime(48 * time.Hour)
			for range 2 { // the second finds no key ready
				body := fmt.Sprintf(`{"all":true,"reason":"stolen","stop_signing":%t}`, stopSigning)
				env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", body)
				env.RunKeyJobs()
			}
			for minute := 0; minute < 120; minute += 2 {
				check()
				if got := env.GetDomainAs("admin", d.ID); got.NeedsRepair || got.Status != api.StatusNeedsOperator {
					t.Fatalf("%s, stop_signing %t, minute %d: problems = %+v, want only the operator's",
						mode, stopSigning, minute, got.Problems)
				}
				env.AdvanceTime(2 * time.Minute)
			}
			if !env.CanSend(d) {
				t.Errorf("%s, stop_signing %t: mail has not resumed after two hours", mode, stopSigning)
			}
		}
	}
}
