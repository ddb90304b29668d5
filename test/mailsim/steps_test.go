package mailsim

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// This file has the disturbances of the simulation in sending_test.go.

// A simStep disturbs one customer or the whole platform. A lasting disturbance ends after d. A step
// that is impossible at the moment does nothing.
type simStep func(s *sendingSim, c *simCustomer, d time.Duration)

func customerSteps() []simStep {
	return []simStep{
		deleteRecords(""),
		deleteRecords(api.PurposeDKIM),
		deleteRecords(api.PurposeBounce),
		deleteRecords(api.PurposeTracking),
		(*sendingSim).rotateKey,
		stealKey(api.StartEmergencyRequest{}),
		stealKey(api.StartEmergencyRequest{StopSigning: true}),
		stealKey(api.StartEmergencyRequest{AllKeys: true}),
		stealKey(api.StartEmergencyRequest{AllKeys: true, StopSigning: true}),
		(*sendingSim).suspendTenant,
		(*sendingSim).deleteDomain,
	}
}

// A simFault is a lasting disturbance.
type simFault struct {
	name     string
	customer *simCustomer // nil if it affects all
	endsAt   time.Time
	end      func() bool // reports whether it succeeded; otherwise it is called again
}

const (
	faultRecords   = "missing records"
	faultSuspended = "suspension"
	faultDeleted   = "deletion"
	faultQuorum    = "lost quorum"
)

func (s *sendingSim) hasFault(c *simCustomer, name string) bool {
	return slices.ContainsFunc(s.faults, func(f simFault) bool { return f.customer == c && f.name == name })
}

func (s *sendingSim) beginFault(c *simCustomer, name string, d time.Duration, end func() bool) {
	s.noteDisturbance(c, "start of "+name)
	s.faults = append(s.faults, simFault{name, c, time.Now().Add(d), end})
}

func (s *sendingSim) endDueFaults() {
	s.faults = slices.DeleteFunc(s.faults, func(f simFault) bool {
		if time.Now().Before(f.endsAt) || !f.end() {
			return false
		}
		s.noteDisturbance(f.customer, "end of "+f.name)
		return true
	})
}

// noteDisturbance records a disturbance of c, or of all customers if c is nil.
func (s *sendingSim) noteDisturbance(c *simCustomer, text string) {
	for _, affected := range s.customers {
		if c == nil || c == affected {
			affected.disturbedAt = time.Now()
			s.addHistory(affected, text)
		}
	}
}

// write sends a request as an admin, and reports whether it took effect.
func (s *sendingSim) write(c *simCustomer, method, path, body string) bool {
	if s.lacksQuorum.Load() {
		return false
	}
	resp := s.Do(method, path, body)
	if resp.Code == http.StatusConflict {
		return false
	}
	if resp.Code >= 300 {
		s.Fatalf("%s %s %s = %d %s, want success or a conflict", method, path, body, resp.Code, resp.Body)
	}
	s.noteDisturbance(c, method+" "+path+" "+body)
	return true
}

// deleteRecords deletes the customer's record with the given purpose, which for DKIM is the one of
// the active key. If there is none, it deletes all.
func deleteRecords(purpose api.RecordPurpose) simStep {
	return func(s *sendingSim, c *simCustomer, d time.Duration) {
		if s.hasFault(c, faultRecords) {
			return
		}
		domain := s.DomainByName(c.domain)
		activeName := ""
		for _, slot := range domain.SigningKeys() {
			activeName = slot.Selector + "._domainkey." + c.domain
		}
		records := c.records
		for _, r := range c.records {
			if r.Purpose == purpose && (purpose != api.PurposeDKIM || r.Name == activeName) {
				records = []api.Record{r}
			}
		}
		s.zones.remove(records...)
		s.addHistory(c, fmt.Sprintf("delete %d of %d records, starting with %s",
			len(records), len(c.records), records[0].Name))
		c.detectionDeadline = time.Now().Add(detectionBound)
		s.beginFault(c, faultRecords, d, func() bool {
			s.checkOldLinks(c)
			s.zones.add(records...)
			if c.requestsChecks {
				s.leader.CheckDNSSoon(s.Context(), domain.ID) // as the setup page does
			}
			return true
		})
	}
}

func (s *sendingSim) rotateKey(c *simCustomer, _ time.Duration) {
	s.write(c, "POST", "/v1/domains/"+c.domain+"/rotate", "")
}

// stealKey forges a message with the active key, and declares an emergency.
func stealKey(request api.StartEmergencyRequest) simStep {
	return func(s *sendingSim, c *simCustomer, _ time.Duration) {
		request.Domains = []string{c.domain}
		request.Reason = "stolen"
		d := s.DomainByName(c.domain)
		for _, slot := range d.SigningKeys() {
			pair, err := s.Config.Keyring.OpenKey(d, slot.Key)
			s.must(err)
			forgery := s.sign(messageFrom("help@"+c.from), c.domain, slot.Selector, pair.Signer())
			if s.write(c, "POST", "/v1/rotations/emergency", servertest.MustJSON(s.T, request)) {
				c.forgeries = append(c.forgeries, forgery)
			}
		}
	}
}

var selectorTagPattern = regexp.MustCompile(`\ss=([^;]+);`)

func (s *sendingSim) suspendTenant(c *simCustomer, d time.Duration) {
	path := "/v1/tenants/" + c.tenant
	if !s.hasFault(c, faultSuspended) && s.write(c, "PATCH", path, `{"suspended":true}`) {
		s.beginFault(c, faultSuspended, d, func() bool { return s.write(c, "PATCH", path, `{"suspended":false}`) })
	}
}

func (s *sendingSim) deleteDomain(c *simCustomer, d time.Duration) {
	path := "/v1/domains/" + c.domain
	if !s.hasFault(c, faultDeleted) && s.write(c, "DELETE", path, "") {
		s.beginFault(c, faultDeleted, d, func() bool { return s.write(c, "POST", path+"/restore", "") })
	}
}

// loseQuorum ends the leader's term. The next leader has only the replicated state.
func (s *sendingSim) loseQuorum(_ *simCustomer, d time.Duration) {
	if s.lacksQuorum.Swap(true) {
		return
	}
	s.stopLeader()
	s.beginFault(nil, faultQuorum, d, func() bool {
		s.lacksQuorum.Store(false)
		s.stopLeader = s.start(s.leader.Lead)
		for _, c := range s.customers {
			if s.hasFault(c, faultRecords) && time.Now().Before(c.detectionDeadline) {
				c.detectionDeadline = time.Now().Add(detectionBound)
			}
		}
		return true
	})
}
