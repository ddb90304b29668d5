package e2e_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// What may happen to a platform while its mail servers work. TestMailIsAlwaysSigned runs it.

// strangers are names that no customer has. The agent passes their mail on, because the mail server itself may have such a name. All other
// mail servers refuse it for good.
func (m *mailLab) strangers() {
	m.Helper()
	for _, from := range []string{"stranger.test", "bücher.test", "xn--bcher-kva.test"} {
		m.all(func(s *sender) error {
			if s.name == "milter" {
				return s.passes(from)
			}
			return s.says(from, isNever)
		})
	}
}

// passes sends a message that arrives unsigned.
func (s *sender) passes(from string) error {
	if err := s.says(from, func(err error) bool { return err == nil }); err != nil {
		return err
	}
	last := len(s.sent) - 1
	id := s.sent[last]
	s.sent = s.sent[:last]
	if err := s.inbox.arrives(id); err != nil {
		return err
	}
	if r, _ := s.inbox.find(id); len(r.keys) > 0 {
		return fmt.Errorf("%s is signed with %v", id, r.keys)
	}
	return nil
}

// addTeam adds a domain of another tenant, below the name of a customer.
func (m *mailLab) addTeam(below string) (records string) {
	m.Helper()
	m.must("tenant", "set", "other")
	m.team = "team." + below
	var d domainReply
	m.call(1, "POST", "/v1/domains?wait=served", map[string]any{"tenant": "other", "domain": m.team, "mode": "cname", "pool": "default"}, &d)
	m.teamID = d.ID
	return d.customerRecords()
}

// suspends suspends the tenant whose domain is below another customer's name. Its mail does not go on with that customer's
// signature.
func (m *mailLab) suspends() {
	m.Helper()
	m.verifyDomain(m.teamID, "verified")
	own := func(r received) bool {
		return len(r.keys) > 0 && !slices.ContainsFunc(r.keys, func(key string) bool { return !strings.HasSuffix(key, "."+m.team) })
	}
	m.all(func(s *sender) error {
		before := len(s.sent)
		_, err := s.until(m.team, own)
		for i := before; err == nil && i < len(s.sent); i++ { // what still waits at the mail server would not be signed any more
			err = m.inbox.arrives(s.sent[i])
		}
		return err
	})
	first := map[*sender]int{}
	for _, s := range m.senders {
		first[s] = len(s.sent)
	}
	m.must("tenant", "set", "other", "--suspended", "--reason", "lab")
	m.all(func(s *sender) error {
		refuses := isNever
		if s.name == "opendkim" {
			refuses = isLater // it cannot refuse one name alone
		}
		if err := s.says(m.team, refuses); err != nil {
			return err
		}
		if s.name == "exim" { // it signs when it delivers. If it heard of the suspension since it took a message, that waits for ever
			time.Sleep(2 * time.Second)
			s.sent = slices.DeleteFunc(s.sent, func(id string) bool {
				_, arrived := m.inbox.find(id)
				if !arrived {
					s.never = append(s.never, id)
				}
				return !arrived
			})
		}
		for _, id := range s.sent[first[s]:] { // sent before the mail server had heard of it
			if err := m.inbox.arrives(id); err != nil {
				return err
			}
			if r, _ := m.inbox.find(id); !own(r) {
				return fmt.Errorf("%s of a suspended tenant is signed with %v", id, r.keys)
			}
		}
		if err := s.queue(m.team); err != nil {
			return err
		}
		s.never, s.sent = append(s.never, s.sent[len(s.sent)-1]), s.sent[:len(s.sent)-1]
		return nil
	})
}

// replacesTokens gives each agent a new token, and revokes the old one.
func (m *mailLab) replacesTokens() {
	m.Helper()
	for _, s := range m.senders {
		old := s.token
		s.newToken()
		m.must("token", "revoke", old)
	}
	m.everybodySends()
}

// holdEnds lets no node answer for longer than agents may hold keys. All mail waits until the nodes are back.
func (m *mailLab) holdEnds() {
	m.Helper()
	for _, s := range m.senders {
		s.holdFor("15s")
	}
	m.everybodySends()
	m.killAll(2, 3)
	from := m.customers[0].from
	m.all(func(s *sender) error {
		if err := s.says(from, isLater); err != nil {
			return err
		}
		return s.queue(from) // it waits on the mail server
	})
	for i := 1; i <= labNodes; i++ {
		m.serve(i)
	}
	m.everybodySends()
}

// damagesKeys damages all files of keys. The agents write them again, and no message leaves unsigned meanwhile.
func (m *mailLab) damagesKeys() {
	m.Helper()
	for _, s := range m.senders {
		if s.name == "opendkim" || s.name == "exim" { // the others have no files
			s.shell("find /var/lib/authd-dns-agent-files/keys -name '*.pem' | xargs truncate --size 100")
		}
	}
	m.everybodySends()
}

// loseTokens revokes the tokens of two mail servers, and replaces a stolen key a moment later. These mail servers hear of
// neither, and sign with the stolen key. So authd has to name them to the operator.
func (m *mailLab) loseTokens() {
	m.Helper()
	lost, c := m.senders[:2], m.customers[1]
	m.nextKeysReady(6 * time.Hour)
	// The nodes were killed, and may have forgotten who has this key. For mail from a new subdomain, the agents ask for it again.
	m.all(func(s *sender) error {
		_, err := s.until("lost."+c.from, func(r received) bool { return r.err == nil })
		return err
	})
	for key := range m.inbox.keysOf(c.from) {
		m.revoked[key] = true
	}
	for _, s := range lost {
		m.must("token", "revoke", s.token)
	}
	m.eventually(labSettle, "a stolen key that is replaced", func() error {
		_, err := m.cli(2, "rotate", c.domain, "--emergency", "--reason", "lab", "--old", "revoke")
		return err
	})
	m.passes(6*time.Hour + 5*time.Minute)
	for _, s := range lost {
		signs := regexp.MustCompile(`(?m) ` + s.token + ` \(not valid\).* [1-9][0-9]* since `)
		m.eventually(labSettle, "an operator who reads that "+s.name+" signs with the stolen key", func() error {
			said, err := m.cli(2, "signer", "list")
			if err == nil && !signs.MatchString(said) {
				err = errors.New(said)
			}
			return err
		})
		s.newToken()
	}
	m.all(func(s *sender) error {
		_, err := s.until(c.from, func(r received) bool { return r.err == nil })
		return err
	})
	m.everybodySends()
}

// checks lets the agents' own check judge the configuration, also after somebody has opened the directory of the keys to all.
func (m *mailLab) checks() {
	m.Helper()
	const files = "/var/lib/authd-dns-agent-files"
	for _, s := range m.senders {
		out, err := s.as(s.binary, "agent", "check").CombinedOutput()
		if err != nil || strings.Contains(string(out), "signed a test message") != (s.name == "milter") {
			m.Errorf("%s: agent check: %v\n%s", s.name, err, out)
		}
		if s.name != "opendkim" {
			continue
		}
		s.shell("chmod 777 " + files)
		if err := s.try(m.customers[0].from); !isLater(err) {
			m.Errorf("OpenDKIM takes keys from a directory that all can write to, and says %v", err)
		}
		if out, err := s.as(s.binary, "agent", "check").CombinedOutput(); err == nil || !strings.Contains(string(out), files+": everybody on this machine can write to it") {
			m.Errorf("agent check says of a directory that all can write to: %v\n%s", err, out)
		}
		s.shell("chmod 700 " + files)
	}
}

// arrives waits for a message.
func (in *inbox) arrives(id string) error {
	for end := time.Now().Add(labSettle); ; time.Sleep(100 * time.Millisecond) {
		if _, ok := in.find(id); ok {
			return nil
		}
		if time.Now().After(end) {
			return errors.New(id + " has not arrived")
		}
	}
}
