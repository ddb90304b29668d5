package adversary

import (
	"maps"
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// withDelayedWrites runs cleanUp while writes of the adversary are in flight to the leader, and
// commits those writes afterward.
func (a *attack) withDelayedWrites(cleanUp func()) {
	a.replica.holding = true
	a.tryKnownAttacks(2)
	for range stepsDuringCleanUp {
		a.callWithRandomArgs(a.pickOperation())
	}
	a.replica.holding = false
	cleanUp()
	a.FinishSweeps()
	for _, p := range a.replica.held {
		before := a.State()
		results, _, err := a.Propose(a.Context(), p.actor, p.commands...)
		if err != nil {
			a.Fatal(err)
		}
		a.checkTenantRules(before, "a delayed write")
		for i, result := range results {
			if result.Changed {
				a.logf("the leader commits a delayed %T for domain %v", p.commands[i], result.ID)
			}
		}
	}
}

// revokeAsCompromised revokes the adversary's token and reports it as compromised.
func (a *attack) revokeAsCompromised() {
	a.withDelayedWrites(func() {
		reply := a.mustDoAsStaff("POST", "/v1/tokens/"+a.tokenID+"/revoke-compromised?reason=theft", "")
		if r := servertest.Decode[api.RevokeCompromisedTokenResult](a, reply).Rotation; r != nil {
			a.excuseRemaining(*r.Exposure)
		}
	})
	a.waitForKeySwitch()
	a.authorizedVictims = nil
	if slices.Contains(a.scenario.authorizedVictims, notYetAddedVictim) {
		a.authorizedVictims = []string{notYetAddedVictim}
	}
	a.checkForgeries()
}

// giveDomainsAway gives the bank's domains to another tenant, as docs/how-to/customers.md describes.
// The customers leave their old CNAMEs in place, and the adversary's token stays valid.
func (a *attack) giveDomainsAway() {
	initial := maps.Clone(a.customers)
	a.Cleanup(func() { // Later runs share the customers' DNS.
		clear(a.customers)
		maps.Copy(a.customers, initial)
	})
	a.reinstateTenantsAndDomains()
	a.withDelayedWrites(func() {
		for _, old := range a.initialDomains {
			if old.Tenant != "bank" {
				continue
			}
			body := servertest.MustJSON(a.T, api.NewDomain{Tenant: "globex", FromAddress: old.Name, Mode: old.Mode})
			d := servertest.Decode[api.Domain](a, a.mustDoAsStaff("POST", "/v1/domains", body))
			for _, r := range d.Records {
				delete(a.customers, r.Name)
			}
			a.customers.addRequiredRecords(a.GetDetails(d.ID), false)
			a.passTime(time.Hour, 2)
			if got := a.GetSender("admin", "globex", d.Name); got.Action != api.ActionSend {
				a.Errorf("the new tenant of %s gets %+v, want send", d.Name, got)
			}
			a.mustDoAsStaff("POST", "/v1/domains/"+old.ID+"/purge?reason=sold", "")
			maps.DeleteFunc(a.customers, func(name string, records []api.Record) bool {
				return isWithin(name, "_domainkey."+old.Name) && records[0].Type == "TXT" // a pasted key
			})
		}
	})
	a.authorizedVictims = nil
	a.checkForgeries()
}

// excuseRemaining notes the keys that authd says it cannot revoke.
func (a *attack) excuseRemaining(e api.Exposure) {
	for _, r := range e.Remaining {
		a.namesBeyondCleanUp = append(a.namesBeyondCleanUp, r.Record)
	}
}

// waitForKeySwitch waits for the 85 minutes within which an emergency must revoke the leaked keys.
func (a *attack) waitForKeySwitch() {
	a.logf("85 minutes pass")
	for end := a.ClusterTime + 85*60; a.ClusterTime < end; {
		a.RunKeyJobs()
		a.AdvanceTime(time.Minute)
	}
}
