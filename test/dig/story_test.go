package dig

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
)

// These are the settings of the platform that "authd dev" simulates.
const (
	wantSPF      = `"v=spf1 ip4:192.0.2.0/24 ip6:2001:db8:25::/48 ~all"`
	wantBounceMX = "10 mx1.p-dns.test."
	wantTracking = "192.0.2.80"
)

// TestStory shows what authd is for. A customer edits their DNS once. The platform then rotates and
// revokes their keys through the HTTP API, and a receiver follows along with dig.
func TestStory(t *testing.T) {
	c := startDemo(t)
	allNodes := []int{1, 2, 3}

	t.Log("The platform adds a tenant with a domain in each mode, and the customer enters the records.")
	c.Request(1, "POST", "/v1/tenants", api.AddTenantRequest{ID: "wonka"}, nil)
	var domains []api.Domain
	for _, add := range []api.NewDomain{
		{Tenant: "wonka", FromAddress: "chocolate.example", Mode: api.ModeDelegated},
		{Tenant: "wonka", FromAddress: "toffee.example", Mode: api.ModeCNAME},
	} {
		var d api.Domain
		c.Request(1, "POST", "/v1/domains", add, &d)
		c.enterRecords(add.FromAddress)
		domains = append(domains, d)
	}

	t.Log("authd finds the records. Every node serves SPF, the bounce MX, the tracking host and a key.")
	var firstMail []message
	for _, d := range domains {
		c.WaitForActiveKey(d.Name)
		c.WaitForReplication(allNodes...)
		c.checkHosts(allNodes, d)
		firstMail = append(firstMail, c.sign(1, d))
	}
	c.checkVerifies(allNodes, firstMail)

	t.Log("A rotation changes the key. New mail verifies at once, and mail in transit still does.")
	for _, d := range domains {
		c.Request(2, "POST", "/v1/domains/"+d.Name+"/rotate", nil, nil)
	}
	secondMail := c.signWithNewKeys(2, firstMail)
	c.checkVerifies(allNodes, slices.Concat(firstMail, secondMail))
	for _, d := range domains {
		c.WaitForStandby(d.Name)
	}
	c.WaitForReplication(allNodes...)

	t.Log("The leader is killed, and the other nodes answer as before.")
	killed := c.WaitForLeader(allNodes...)
	c.KillNode(killed)
	survivors := slices.Delete(slices.Clone(allNodes), killed-1, killed)
	c.checkVerifies(survivors, secondMail)

	t.Log("The keys are stolen. An emergency replaces them, and leaves an empty p= in their place.")
	emergency := map[string]string{"tenant": "wonka", "reason": "a disk was stolen"}
	c.Request(survivors[0], "POST", "/v1/rotations/emergency", emergency, nil)
	thirdMail := c.signWithNewKeys(survivors[0], secondMail)
	c.checkVerifies(survivors, thirdMail)
	c.awaitRevocation(survivors, secondMail)

	t.Log("The killed node returns, and catches up. No node serves a stolen key.")
	c.StartNode(killed)
	c.awaitRevocation(allNodes, secondMail)
	c.checkVerifies(allNodes, thirdMail)
	for _, m := range slices.Concat(firstMail, secondMail) {
		for _, node := range allNodes {
			if c.verify(node, m) == nil {
				t.Errorf("node %d: mail with the stolen key %s verifies", node, m.keyName)
			}
		}
	}

	t.Log("The records that the customer entered at the start still work, and authd asks for no others.")
	for _, d := range domains {
		c.checkHosts(allNodes, d)
		if got, want := testbed.CustomerRecords(c.GetDomain(1, d.ID)), testbed.CustomerRecords(d); got != want {
			t.Errorf("the records of %s are now\n%s\nwant\n%s", d.Name, got, want)
		}
	}
}

// checkHosts checks the name servers of d, and the hosts that an application is told to use for it.
func (c *demo) checkHosts(nodes []int, d api.Domain) {
	for _, r := range d.Records {
		for _, node := range nodes {
			if r.Type == "NS" && !strings.Contains(c.resolve(node, r.Name, "NS"), r.Value) {
				c.Fatalf("node %d does not confirm the delegation of %s to %s", node, r.Name, r.Value)
			}
		}
	}
	var s api.Sender
	c.await("the hosts of "+d.Name, func() error {
		r := c.Request(nodes[0], "GET", "/v1/tenants/"+d.Tenant+"/senders/"+d.Name, nil, &s)
		if s.Action != api.ActionSend || s.ReturnPathDomain == nil || s.TrackingDomain == nil {
			return fmt.Errorf("the answer is %s", r.Body)
		}
		return nil
	})
	for _, q := range []struct{ name, qtype, want string }{
		{*s.ReturnPathDomain, "TXT", wantSPF},
		{*s.ReturnPathDomain, "MX", wantBounceMX},
		{*s.TrackingDomain, "A", wantTracking},
	} {
		for _, node := range nodes {
			if got := c.resolve(node, q.name, q.qtype); got != q.want {
				c.Fatalf("node %d: dig %s %s = %q, want %q", node, q.name, q.qtype, got, q.want)
			}
		}
	}
}

// signWithNewKeys waits until the key of each old message is replaced, and signs a new message.
func (c *demo) signWithNewKeys(node int, old []message) []message {
	mail := make([]message, len(old))
	for i, m := range old {
		c.await("a new key for "+m.domain.Name, func() error {
			if mail[i] = c.sign(node, m.domain); mail[i].publicKey == m.publicKey {
				return errors.New("the old one still signs")
			}
			return nil
		})
	}
	return mail
}

// checkVerifies checks that mail verifies at the first attempt, whichever node the receiver asks.
func (c *demo) checkVerifies(nodes []int, mail []message) {
	for _, m := range mail {
		for _, node := range nodes {
			if err := c.verify(node, m); err != nil {
				c.Fatalf("node %d: mail with the key %s: %v", node, m.keyName, err)
			}
		}
	}
}

// awaitRevocation waits until the nodes have revoked the keys of mail (RFC 6376, section 3.6.1).
func (c *demo) awaitRevocation(nodes []int, mail []message) {
	for _, m := range mail {
		for _, node := range nodes {
			c.await(fmt.Sprintf("node %d to revoke %s", node, m.keyName), func() error {
				if got := c.resolve(node, m.keyName, "TXT"); !strings.HasSuffix(got, `; p="`) {
					return fmt.Errorf("dig printed %s", got)
				}
				return nil
			})
		}
	}
}
