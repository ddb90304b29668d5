package mailsim

import (
	"cmp"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"blitiri.com.ar/go/spf"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
)

// A harmObserver sends the customers' mail as authd says, keeps all of it queued, and notes what
// goes wrong. It knows nothing about the changes that a test makes.
type harmObserver struct {
	s *sendingSim
	// harm has one example for each code. The codes are those of authd's warnings, and a few that
	// authd never announces. Lasting harm is noted only when it begins.
	harm map[string]string

	// sendsFrom returns the addresses from which a pool's new mail leaves: by default, all it lists.
	sendsFrom func(pool string) []string
	// isServing reports whether a host or address takes over the bounces and links of any other.
	isServing func(value string) bool
	// isExcused reports whether harm is left out. The customer is nil for the platform's own names.
	isExcused func(code string, c *simCustomer) bool

	platform      sentMail // the platform's own names
	sent          map[*simCustomer]*sentMail
	partlyExpired []*simReceiver
	ongoing, seen map[harmCase]bool    // in the previous round, and in this one
	signedByKey   map[[2]string][]byte // saves CPU time
}

type harmCase struct {
	code, subject string
	customer      *simCustomer
}

// A sentMail holds what a customer's earlier mail depends on.
type sentMail struct {
	signed    map[string]bool
	envelopes map[envelope]bool      // true once it has passed SPF at all receivers
	removedAt map[envelope]time.Time // when each left the queue because it failed SPF
	hosts     map[sentHost]bool
	domain    state.ID  // of the last answer that said send
	pool      string    // likewise
	fallback  string    // of the last answer for an unusable address
	fallsBack bool      // the last answer for an address without a domain had a fallback
	askedAt   time.Time // the last answer that said send
	workedAt  time.Time // the last answer that had a return path, or needed none
}

type envelope struct{ returnPath, address string }

// A sentHost is a value that a name had when mail relied on it.
type sentHost struct{ code, name, rrType, value string }

// typeCertificate stands for the question whether a web server may obtain a certificate.
const typeCertificate = "certificate"

// newHarmObserver observes all customers of s but the platform.
func newHarmObserver(s *sendingSim) *harmObserver {
	o := &harmObserver{
		s:           s,
		harm:        map[string]string{},
		isServing:   func(string) bool { return false },
		isExcused:   func(string, *simCustomer) bool { return false },
		platform:    sentMail{hosts: map[sentHost]bool{}},
		sent:        map[*simCustomer]*sentMail{},
		signedByKey: map[[2]string][]byte{},
	}
	o.sendsFrom = o.listedAddresses
	return o
}

func (o *harmObserver) note(code string, c *simCustomer, subject string, detail ...any) {
	key := harmCase{code, subject, c}
	o.seen[key] = true
	if !o.ongoing[key] && !o.isExcused(code, c) {
		o.harm[code] = cmp.Or(o.harm[code], fmt.Sprintf("%s %v", subject, detail))
	}
}

func (o *harmObserver) allReceivers() []*simReceiver {
	return slices.Concat(o.s.receivers, o.partlyExpired)
}

// expireCachesPartly provides receivers that have just fetched everything, and then each lose none
// or one of the SPF records that customers share. Call it directly before a change.
func (o *harmObserver) expireCachesPartly() {
	newReceiver := func(name string, cache map[simQuestion]simCacheEntry) *simReceiver {
		return &simReceiver{name: name, authd: o.s.authd, zones: o.s.zones, cache: cache}
	}
	full := newReceiver("freshly caching", map[simQuestion]simCacheEntry{})
	o.partlyExpired = []*simReceiver{full}
	o.observe()
	for q := range full.cache {
		if strings.HasSuffix(q.name, "spf."+simPlatformZone) {
			r := newReceiver("partly expired", maps.Clone(full.cache))
			delete(r.cache, q)
			o.partlyExpired = append(o.partlyExpired, r)
		}
	}
}

// watch lets d pass. It observes at once, around the times at which caches expire, and at the end.
func (o *harmObserver) watch(d time.Duration) {
	start := time.Now()
	for _, minutes := range []time.Duration{0, 2, 6, 30, 59, 62, 80} {
		if at := minutes*time.Minute + time.Second; at < d {
			synctest.Sleep(time.Until(start.Add(at)))
			o.observe()
		}
	}
	synctest.Sleep(time.Until(start.Add(d)))
	o.observe()
}

// emptyQueues stops delivering earlier mail. Its bounces, replies and links must still arrive.
func (o *harmObserver) emptyQueues() {
	for _, m := range o.sent {
		clear(m.signed)
		clear(m.envelopes)
	}
}

// observe makes each customer send new mail, and then delivers all mail once more.
func (o *harmObserver) observe() {
	o.ongoing, o.seen = o.seen, map[harmCase]bool{}
	for _, c := range o.s.customers[1:] {
		if o.sent[c] == nil {
			o.sent[c] = &sentMail{
				signed:    map[string]bool{},
				envelopes: map[envelope]bool{},
				removedAt: map[envelope]time.Time{},
				hosts:     map[sentHost]bool{},
				workedAt:  time.Now(),
			}
		}
		m := o.sent[c]
		o.sendFallbackMail(c, m)
		o.send(c, m)
		o.deliver(c, m)
		o.checkHosts(c, m)
	}
	o.relyOn(&o.platform, "dns", simPlatformZone, "NS")
	if host := o.s.State().Settings().DMARCReportHost; host != "" {
		o.relyOn(&o.platform, "reports", host.Host(), "MX")
		o.relyOn(&o.platform, "reports", "c1.example._report._dmarc."+host.Host(), "TXT")
	}
	o.checkHosts(nil, &o.platform)
}

// sendFallbackMail submits mail from the previous fallback address, and asks for the current one.
func (o *harmObserver) sendFallbackMail(c *simCustomer, m *sentMail) {
	if localPart, host, ok := strings.Cut(m.fallback, "@"); ok {
		mail := state.DMARCIdentifiers{
			From:          servertest.MustName(host),
			FromOrgDomain: servertest.MustName(organizationalDomain(host)),
			FromLocalPart: localPart,
		}
		if o.s.State().Sending().CheckAlignment(c.tenant, mail) == state.AlignmentForeignFrom {
			o.note("stopped", c, m.fallback)
		}
	}
	m.fallback = *cmp.Or(o.s.GetSender("app", c.tenant, "unlisted."+c.domain).FallbackAddress, new(""))

	fallsBack := o.s.GetSender("app", c.tenant, "no-domain.example").FallbackAddress != nil
	if m.fallsBack && !fallsBack {
		o.note("stopped", c, "mail without a domain")
	}
	m.fallsBack = fallsBack
}

func (o *harmObserver) send(c *simCustomer, m *sentMail) {
	a := o.s.GetSender("app", c.tenant, c.from)
	canSend := a.Action == api.ActionSend
	if time.Since(m.askedAt) <= maxAnswerAge {
		o.sign(c, m, canSend) // the application may still have the previous answer
	}
	if !canSend {
		o.note("stopped", c, c.from, a.Problem.Code)
		o.checkKeysOfStoppedMail(c)
		m.workedAt = time.Now()
		return
	}
	m.pool, m.askedAt = *a.Pool, time.Now()
	o.sign(c, m, canSend)

	d := o.s.State().Sending().ChooseDomain(servertest.MustName(c.from), state.TenantDomainFilter(c.tenant)).Signer
	m.domain = d.ID
	if view := o.s.GetDomainAs("app", d.ID.String()); view.NeedsRepair || view.Status != api.StatusReady {
		code := "customer_bothered"
		if c.copiesHosts {
			code = "copied"
		}
		o.note(code, c, view.Name, view.Problems)
	}
	if pool, _ := o.s.State().PlatformConfig().Pool(m.pool); a.ReturnPathDomain != nil || len(pool.MX) == 0 {
		m.workedAt = time.Now()
	} else if time.Since(m.workedAt) >= recoveryBound {
		o.note("no_return_path", c, c.from)
	}
	if c.copiesHosts {
		return // the copies are the customer's to maintain
	}
	o.relyOn(m, "replies", d.Name.Host(), "MX")
	if a.ReturnPathDomain != nil { // otherwise the application uses a domain of its own
		o.relyOn(m, "bounces", *a.ReturnPathDomain, "MX")
		for _, address := range o.sendsFrom(m.pool) {
			if e := (envelope{*a.ReturnPathDomain, address}); !m.envelopes[e] {
				m.envelopes[e] = false
			}
		}
	}
	if a.TrackingDomain != nil {
		for _, rrType := range []string{"A", "CAA", typeCertificate} {
			o.relyOn(m, "links", *a.TrackingDomain, rrType)
		}
	}
}

// sign queues a message with the RSA signature of a mail server.
func (o *harmObserver) sign(c *simCustomer, m *sentMail, canSend bool) {
	resp := o.s.DoAs("signer", "GET", "/v1/dkim/"+c.from, "")
	if resp.Code == http.StatusNotFound {
		o.note("dkim", c, "unsigned mail from "+c.from)
		return
	}
	doc := servertest.Decode[api.VaultSigningReply](o.s, resp).Data
	if len(doc.Selectors) == 0 {
		if canSend {
			o.note("deferred", c, c.from, doc.NoKeyReason)
		}
		return
	}
	for _, k := range doc.Selectors {
		if k.Algorithm != "rsa" || organizationalDomain(k.Domain) != organizationalDomain(c.from) {
			continue
		}
		id := [2]string{k.Fingerprint, k.Selector + c.from}
		if o.signedByKey[id] == nil {
			block, _ := pem.Decode([]byte(k.PrivateKey))
			key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			o.s.must(err)
			o.signedByKey[id] = o.s.sign(messageFrom("help@"+c.from), k.Domain, k.Selector, key.(crypto.Signer))
		}
		m.signed[string(o.signedByKey[id])] = true
		return
	}
	o.note("dkim", c, "no RSA signature for "+c.from)
}

// checkKeysOfStoppedMail notes that a domain has ceased to sign with RSA while its customer's address
// cannot send. That harm begins with the change of the keys, and not when the mail resumes.
func (o *harmObserver) checkKeysOfStoppedMail(c *simCustomer) {
	resp := o.s.DoAs("signer", "GET", "/v1/dkim/"+c.domain, "")
	if resp.Code == http.StatusNotFound {
		return
	}
	keys := servertest.Decode[api.VaultSigningReply](o.s, resp).Data.Selectors
	isOwnRSA := func(k api.SigningKey) bool { return k.Algorithm == "rsa" && k.Domain == c.domain }
	if len(keys) > 0 && !slices.ContainsFunc(keys, isOwnRSA) {
		o.note("dkim", c, "no RSA signature for "+c.from)
	}
}

// listedAddresses returns one address for each ip4 mechanism of a pool and of its includes.
func (o *harmObserver) listedAddresses(id string) (addresses []string) {
	pool, _ := o.s.State().PlatformConfig().Pool(id)
	for terms := slices.Clone(pool.SPF); len(terms) > 0; terms = terms[1:] {
		switch kind, value, _ := strings.Cut(terms[0], ":"); kind {
		case "ip4":
			address, _, _ := strings.Cut(value, "/")
			addresses = append(addresses, address)
		case "include":
			terms = append(terms, strings.Fields(strings.Join(o.s.receivers[0].resolve(value, "TXT"), " "))...)
		}
	}
	return addresses
}

// deliver passes all queued mail to all receivers. Mail that has failed for good leaves the queue.
func (o *harmObserver) deliver(c *simCustomer, m *sentMail) {
	for message := range m.signed {
		for _, r := range o.allReceivers() {
			if err := r.checkDKIM([]byte(message), c.from); err != nil {
				o.note("dkim", c, c.from+selectorTagPattern.FindString(message), r.name, err)
				delete(m.signed, message)
			}
		}
	}
	var listed []string
	if d, ok := o.s.State().Domain(m.domain); ok {
		listed = o.listedAddresses(d.Pool)
	}
	for e, hasPassed := range m.envelopes {
		subject := e.address + " for " + e.returnPath
		var failures []string
		for _, r := range o.allReceivers() {
			result, _ := spf.CheckHostWithSender(net.ParseIP(e.address),
				"mta.example", "bounce@"+e.returnPath, spf.WithResolver(r))
			if result != spf.Pass {
				failures = append(failures, r.name)
			}
		}
		switch isListed, failsUncached := slices.Contains(listed, e.address), slices.Contains(failures, "cold"); {
		case failsUncached && isListed && e.returnPath != c.ownReturnPath:
			o.note("listed_address_fails", c, subject)
		case failsUncached:
			o.note("spf_removed", c, subject)
			delete(m.envelopes, e)
			m.removedAt[e] = time.Now()
		case !isListed && !o.isInListedRange(m.domain, e.address):
			o.note("removed_address_passes", c, subject) // a stolen address must go at once
		case len(failures) == 0:
			// An address that is listed again may pass only because caches still miss its removal.
			m.envelopes[e] = time.Since(m.removedAt[e]) > time.Hour
		case hasPassed:
			o.note("spf_parts", c, subject, failures)
		default:
			o.note("spf_added", c, subject, failures)
		}
	}
}

func (o *harmObserver) isInListedRange(id state.ID, address string) bool {
	d, ok := o.s.State().Domain(id)
	if !ok {
		return false
	}
	pool, _ := o.s.State().PlatformConfig().Pool(d.Pool)
	return slices.ContainsFunc(pool.SPF, func(mechanism string) bool {
		_, network, err := net.ParseCIDR(strings.TrimPrefix(mechanism, "ip4:"))
		return err == nil && network.Contains(net.ParseIP(address))
	})
}

// lookUp returns the values at a name. It replaces hosts in the platform zone with their addresses.
func (o *harmObserver) lookUp(r *simReceiver, name, rrType string) (values []string) {
	switch rrType {
	case typeCertificate:
		if r.cache != nil || o.s.Do("GET", "/v1/tls/certificate-allowed?domain="+name, "").Code == http.StatusOK {
			return []string{"allowed"} // only the cold receiver asks, to save CPU time
		}
		return nil
	case "MX", "NS":
		for _, host := range r.resolve(name, rrType) {
			if strings.HasSuffix(host, simPlatformZone+".") {
				values = append(values, r.resolve(host, "A")...)
			} else {
				values = append(values, host)
			}
		}
		return values
	}
	if values = r.resolve(name, rrType); rrType == "CAA" && values == nil {
		return []string{"the CA that the customer allows"}
	}
	return values
}

// relyOn notes that from now on, name must keep the values that it has.
func (o *harmObserver) relyOn(m *sentMail, code, name, rrType string) {
	for _, value := range o.lookUp(o.s.receivers[0], name, rrType) {
		m.hosts[sentHost{code, name, rrType, value}] = true
	}
}

// checkHosts requires that each name still leads to its hosts. A cache may lack a recently added one.
func (o *harmObserver) checkHosts(c *simCustomer, m *sentMail) {
	for h := range m.hosts {
		if h.rrType == "CAA" && o.s.receivers[0].resolve(h.name, "A") == nil {
			delete(m.hosts, h) // the links have ended, which the host's address reports
			continue
		}
		for _, r := range o.allReceivers() {
			got := o.lookUp(r, h.name, h.rrType)
			isTakenOver := len(got) > 0 && !slices.ContainsFunc(got, func(v string) bool { return !o.isServing(v) })
			if slices.Contains(got, h.value) || isTakenOver || r.cache != nil && len(got) > 0 {
				continue
			}
			o.note(h.code, c, h.name+" "+h.rrType+" "+h.value, r.name, got)
			delete(m.hosts, h)
		}
	}
}
