package mailsim

import (
	"net/http"
	"testing"
	"testing/synctest"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// Receivers find the key of an inner domain through any NS records that lead to authd. Scheduled
// checks must approve its mail only while those records name its tenant.
func TestInnerDomainFollowsDelegation(t *testing.T) {
	for _, isOuterDeleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newSendingSim(t, (*simEnv).startFakeNode, 0)
			s.zones.platform.Store(s.authd)
			c := s.addCustomer(delegated)
			synctest.Sleep(detectionBound)
			inner := "news." + c.domain
			body := api.NewDomain{Tenant: c.tenant, FromAddress: inner, Mode: api.ModeDelegated, Pool: "main"}
			s.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(t, body))
			synctest.Sleep(detectionBound)
			message, err := s.send(inner, messageFrom("help@"+inner))
			s.must(err)
			if isOuterDeleted && !s.write(c, "DELETE", "/v1/domains/"+c.domain+"?reason=test", "") {
				t.Fatal("the outer domain was not deleted")
			}
			own := c.records[0].Value
			for _, server := range []string{own, "ns1." + simPlatformZone, own, s.customers[0].records[0].Value} {
				s.zones.remove(c.records...)
				s.zones.add(api.Record{Name: c.domain, Type: "NS", Value: server})
				synctest.Sleep(detectionBound)
				s.must(s.receivers[0].checkDKIM(message, inner))
				if got := s.GetSender("app", c.tenant, inner).Action; (got == api.ActionSend) != (server == own) {
					t.Errorf("outer domain deleted = %t, NS %s: action = %s, want send only with %s",
						isOuterDeleted, server, got, own)
				}
			}
		})
	}
}
