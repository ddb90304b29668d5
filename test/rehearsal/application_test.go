package rehearsal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"authd/api"
	"authd/test/integration/testbed"
)

// This file has the platform's application in [TestRehearsal], which follows
// docs/how-to/application.md, and the people who use it.

// startApplication creates the application's token and its webhook.
func (r *rehearsal) startApplication() {
	r.Helper()
	var token, webhook struct{ Secret string }
	r.Request(1, "POST", "/v1/tokens?wait=propagated", map[string]any{"role": "app"}, &token)
	r.appToken = token.Secret
	r.app = r.connect(r.appToken, 0)
	r.admin = r.connect(r.Token, 1)

	const addr = testbed.RemoteClient + ":8080"
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { listener.Close() })
	r.Request(1, "POST", "/v1/webhooks", map[string]any{"url": "http://" + addr}, &webhook)
	verifier, err := standardwebhooks.NewWebhook(webhook.Secret)
	if err != nil {
		r.Fatal(err)
	}
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var m api.WebhookMessage
		body, err := io.ReadAll(req.Body)
		if err == nil { // the lab build's clock is ahead
			err = errors.Join(verifier.VerifyIgnoringTimestamp(body, req.Header), json.Unmarshal(body, &m))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		w.WriteHeader(r.receiveEvent(m))
	}))
}

// connect returns a client with connections of its own. Client n tries node 1 + n%3 first.
func (r *rehearsal) connect(token string, n int) *api.Client {
	config := api.ClientConfig{
		Token:        token,
		Transport:    refusalRecorder{r.Client.Transport.(*http.Transport).Clone()},
		RetryTimeout: testbed.Timeout,
	}
	if *rehearsalTimed {
		config.RetryTimeout = 30 * time.Second
	}
	for i := range testbed.NumNodes {
		config.NodeAddresses = append(config.NodeAddresses, r.APIURL(1+(n+i)%testbed.NumNodes))
	}
	client, err := api.NewClient(config)
	if err != nil {
		panic(err) // the addresses are valid
	}
	return client
}

// A refusalRecorder stores the status of a request's first refusal in the string that its context
// has under refusalKey, if there is one.
type refusalRecorder struct{ http.RoundTripper }

type refusalKey struct{}

func (t refusalRecorder) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(req)
	first, ok := req.Context().Value(refusalKey{}).(*string)
	if ok && *first == "" && err == nil && resp.StatusCode >= http.StatusBadRequest {
		*first = resp.Status
	}
	return resp, err
}

// request makes and counts an honest request, which the client retries, and reports whether it
// succeeded.
func (r *rehearsal) request(what string, do func(context.Context) error) bool {
	var refusal string
	err := do(context.WithValue(r.ctx, refusalKey{}, &refusal))
	r.add(requestsMade, "")
	if refusal != "" {
		r.add(requestsRefusedAtFirst, what+": "+refusal)
	}
	if err != nil {
		r.fail(requestsFailed, "%s: %v", what, err)
	}
	return err == nil
}

// verify asks for a DNS check, and returns the result.
func (r *rehearsal) verify(what, id string) (d api.Domain, ok bool) {
	ok = r.request(what, func(ctx context.Context) (err error) {
		d, err = r.app.VerifyDomain(ctx, id)
		return err
	})
	return d, ok
}

// askSender makes the request that precedes each message. It returns an error unless c may send.
func (r *rehearsal) askSender(c *customer) (s api.Sender, err error) {
	r.request("ask how to send", func(ctx context.Context) error {
		s, err = r.app.GetSender(ctx, c.tenant, c.zone)
		return err
	})
	switch {
	case err != nil:
		return s, fmt.Errorf("the sender request failed: %w", err)
	case s.Problem != nil:
		return s, fmt.Errorf("the sender request says %q, because of %s\n%s",
			s.Action, s.Problem.Code, s.Problem.Summary())
	case s.Action != api.ActionSend:
		return s, fmt.Errorf("the sender request says %q", s.Action)
	}
	return s, nil
}

// signUpAll has all new customers sign up at once. People take a while to edit their DNS, so they
// then finish one after another, one each second. It does not wait for them.
func (r *rehearsal) signUpAll() {
	start := time.Now()
	for connection := range *rehearsalConnections {
		r.background.Go(func() {
			client := r.connect(r.appToken, connection)
			for i := connection; i < len(r.signUps); i += *rehearsalConnections {
				isAdded := r.addCustomer(client, r.signUps[i])
				r.background.Go(func() {
					defer r.numSignUpsEnded.Add(1)
					if isAdded && r.sleep(time.Until(start.Add(time.Duration(i)*time.Second))) {
						r.setUpDomain(r.signUps[i])
					}
				})
			}
		})
	}
}

// waitForSignUps waits until n new customers have sent their first message, or have given up.
func (r *rehearsal) waitForSignUps(n int) {
	r.Helper()
	r.Eventually(4*testbed.Timeout+time.Duration(n)*time.Second, "the sign-ups", func() error {
		if ended := r.numSignUpsEnded.Load(); ended < int64(n) {
			return fmt.Errorf("%d have ended, want %d", ended, n)
		}
		return nil
	})
	r.logf("%d of %d sign-ups have ended.", r.numSignUpsEnded.Load(), len(r.signUps))
}

// addCustomer adds the tenant and the domain of c, and reports whether it could.
func (r *rehearsal) addCustomer(client *api.Client, c *customer) bool {
	return r.request("add a tenant", func(ctx context.Context) error {
		_, err := client.AddTenant(ctx, api.AddTenantRequest{ID: c.tenant})
		return err
	}) && r.request("add a domain", func(ctx context.Context) error {
		added, err := client.AddDomain(ctx, api.NewDomain{Tenant: c.tenant, FromAddress: c.zone, Mode: c.mode})
		if err == nil {
			c.domain = added.Domain
			r.expectEvent(c, api.EventDomainAdded)
		}
		return err
	})
}

// setUpDomain has c add the records, press "Check now", and send as soon as that is allowed.
func (r *rehearsal) setUpDomain(c *customer) {
	// No person edits DNS before the platform's name servers have heard of the domain.
	err := r.retry(func() error {
		for _, server := range platformNameServers() {
			if _, err := testbed.LookupTXTAt(server+":53", c.domain.Records[0].Value); isNXDOMAIN(err) {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = r.editZone(c.zone, c.zoneWith(c.domain.Records))
	}
	if err == nil {
		for _, record := range c.domain.Records {
			_, _ = testbed.LookupTXT(record.Name) // the receiver's resolver asks before there is a key
		}
		err = r.retry(func() error {
			start := time.Now()
			d, _ := r.verify("check a new domain", c.domain.ID)
			r.recordWait(waitForFirstCheck, start, time.Now())
			if d.State != api.DomainVerified {
				return fmt.Errorf("the domain is not verified: %+v", d.Problems)
			}
			return nil
		})
	}
	first := r.newMessage(c)
	if err == nil {
		r.expectEvent(c, api.EventDomainVerified)
		err = r.retry(func() error {
			_, err := r.askSender(c)
			if err != nil {
				r.recordDeferral(first.id, bySetUp, err.Error())
			}
			return err
		})
		r.recordWait(waitForFirstKey, first.createdAt, time.Now())
	}
	if err != nil {
		r.fail(signUpsFailed, "%s: %v", c.zone, err)
		return
	}
	r.send(first, mailRoute{})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sending = append(r.sending, c)
}

// pressCheckNow has the regular customers ask for checks all day. They use the crowded provider.
func (r *rehearsal) pressCheckNow() {
	for i := 0; r.sleep(checkNowInterval); i++ {
		start := time.Now()
		r.verify("check a verified domain", r.regulars[i%len(r.regulars)].domain.ID)
		r.recordWait(waitForCheck, start, time.Now())
	}
}

const (
	// The regular customers take turns, so each asks for a check about once a minute.
	numRegulars      = 15
	checkNowInterval = 5 * time.Second
	// Each hostile account makes a request every hostileInterval.
	hostileInterval  = 15 * time.Second
	numHostileClaims = 5
)

// startHostileAccounts returns once each hostile account has added a domain whose name servers are
// silent, and claimed names of customers. They then ask for checks, and rename themselves to cause
// events, until the day ends. Nobody minds if their requests fail.
func (r *rehearsal) startHostileAccounts() {
	client := r.connect(r.appToken, 2)
	victims := slices.Concat(r.regulars, r.signUps, r.migrated)
	var arrivals sync.WaitGroup
	for i, c := range r.hostile {
		arrivals.Add(1)
		r.background.Go(func() {
			_, _ = client.AddTenant(r.ctx, api.AddTenantRequest{ID: c.tenant})
			silent, _ := client.AddDomain(r.ctx, api.NewDomain{Tenant: c.tenant, FromAddress: c.zone, Mode: c.mode})
			var claim api.AddDomainResult
			for j := range numHostileClaims {
				victim := victims[(i+j*len(victims)/numHostileClaims)%len(victims)]
				claim, _ = client.AddDomain(r.ctx, api.NewDomain{Tenant: c.tenant, FromAddress: victim.zone, Mode: c.mode})
			}
			if silent.ID != "" && claim.ID != "" {
				r.add(hostileAccounts, "")
			}
			arrivals.Done()
			for n := i; r.ctx.Err() == nil; n++ {
				switch n % 4 {
				case 0, 2:
					_, _ = client.VerifyDomain(r.ctx, silent.ID)
				case 1:
					_, _ = client.VerifyDomain(r.ctx, claim.ID)
				case 3:
					_, _ = client.UpdateTenant(r.ctx, c.tenant, api.TenantPatch{Name: new(fmt.Sprint("Name ", n))})
				}
				r.sleep(hostileInterval)
			}
		})
	}
	arrivals.Wait()
	if r.count(hostileAccounts) == 0 && len(r.hostile) > 0 {
		r.Fatal("no hostile account could add its domains")
	}
}

// receiveEvent handles a webhook message, and returns the HTTP status. The application has already
// dropped the hostile accounts, so it refuses their events.
func (r *rehearsal) receiveEvent(m api.WebhookMessage) (status int) {
	if m.Type == api.EventsMissed {
		for d, err := range r.app.ListDomains(r.ctx, api.DomainFilter{AllTenants: true, NeedsRepair: true}) {
			if err != nil {
				return http.StatusServiceUnavailable
			}
			r.askToRepair(&d)
		}
	}
	c := r.byTenant[m.Data.Tenant]
	if c == nil {
		return http.StatusNoContent
	}
	if c.isHostile {
		r.add(eventsRefused, "")
		return http.StatusNotFound
	}
	r.add(eventsAccepted, "")
	if m.Type == api.EventDomainNeedsRepair && m.Data.Domain != nil && m.Data.Domain.NeedsRepair {
		r.askToRepair(m.Data.Domain)
	}
	r.noteEvent(c, c.receivedAt, m.Type)
	return http.StatusNoContent
}

// askToRepair writes to the customer of d. No customer breaks a record, so that is needed only
// once a pasted key has been stolen.
func (r *rehearsal) askToRepair(d *api.Domain) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch c := r.byTenant[d.Tenant]; {
	case c.isHostile || c.wasAskedToFix:
	case c.hasPastedKey && r.isTheftReported.Load():
		c.wasAskedToFix = true
		r.add(lettersNeeded, "")
	default:
		c.wasAskedToFix = true
		r.fail(lettersNeedless, "%s: %+v", d.Name, d.Problems)
	}
}

// expectEvent notes that a request for c has just caused an event.
func (r *rehearsal) expectEvent(c *customer, eventType string) { r.noteEvent(c, c.causedAt, eventType) }

// noteEvent stores the current time in times, which is c.causedAt or c.receivedAt, and records the
// wait once both are known. An event can arrive before the request that caused it returns.
func (r *rehearsal) noteEvent(c *customer, times map[string]time.Time, eventType string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !times[eventType].IsZero() {
		return
	}
	times[eventType] = time.Now()
	if start, end := c.causedAt[eventType], c.receivedAt[eventType]; !start.IsZero() && !end.IsZero() {
		r.recordWait(waitForWebhook, start, end)
	}
}

// hasAllEvents reports whether the application has had the events that it must get for c.
func (r *rehearsal) hasAllEvents(c *customer) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for eventType := range c.causedAt {
		if c.receivedAt[eventType].IsZero() {
			return false
		}
	}
	return !c.receivedAt[api.EventDomainAdded].IsZero() && (c.wasAskedToFix || !c.hasPastedKey)
}

// senders returns the customers who send mail, and rotatable those whose keys authd can replace.
func (r *rehearsal) senders() []*customer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.sending)
}

func (r *rehearsal) rotatable() []*customer {
	return slices.DeleteFunc(r.senders(), func(c *customer) bool { return c.hasPastedKey })
}

// A delivery describes a message that has arrived.
type delivery struct {
	sentAt   time.Time
	answer   api.Sender // to the request before it
	address  string     // from which the receiver got it
	selector string
}

func (r *rehearsal) lastDelivery(c *customer) delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.lastDelivery
}

// sendMail sends from one customer after another, all day. It slows down if messages pile up.
func (r *rehearsal) sendMail() {
	const maxQueuedMessages = 32
	queue := make(chan struct{}, maxQueuedMessages)
	for i := 0; r.sleep(time.Second / time.Duration(*rehearsalRate)); i++ {
		senders := r.senders()
		i %= len(senders)
		c := senders[i]
		queue <- struct{}{}
		r.background.Go(func() {
			r.send(r.newMessage(c), mailRoute{})
			<-queue
		})
	}
}

// A message is one that a customer wants to send.
type message struct {
	id        string
	from      *customer
	createdAt time.Time
}

func (r *rehearsal) newMessage(c *customer) message {
	return message{fmt.Sprintf("<%d@%s>", r.numMessages.Add(1), c.zone), c, time.Now()}
}

func messageIDOf(text []byte) string {
	return strings.Join(testbed.HeaderValues(text, "Message-ID"), " ")
}

func (c *customer) compose(id string) []byte {
	return fmt.Appendf(nil, "From: Shop <news@%s>\r\nTo: %s\r\nSubject: Your order\r\nDate: %s\r\nMessage-ID: %s\r\n\r\n"+
		"Thank you.\r\n", c.zone, testbed.Recipient, time.Now().Format(time.RFC1123Z), id)
}

// A mailRoute holds the application's choices for a message.
type mailRoute struct {
	usesOwnBounceHost bool // even if authd names another
}

// sendingAddress returns the address through which the application sends the mail of a pool.
func (r *rehearsal) sendingAddress(pool string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cmp.Or(r.addressOfPool[pool], sharedAddress)
}

// send sends m, retries it while it is deferred, and judges what arrives.
func (r *rehearsal) send(m message, route mailRoute) {
	id, c := m.id, m.from
	arrival := make(chan []byte, 1)
	r.inTransit.Store(id, arrival)
	defer r.inTransit.Delete(id)
	err := r.retry(func() error {
		r.mailGate.RLock()
		defer r.mailGate.RUnlock()
		sentAt := time.Now()
		answer, err := r.submit(m, route)
		if testbed.IsRejection(err) {
			r.fail(messagesLost, "%s was rejected: %v", id, err)
			return nil
		}
		if err != nil {
			return err
		}
		r.add(messagesSent, "")
		select {
		case text := <-arrival:
			r.judge(c, id, text, delivery{sentAt: sentAt, answer: answer})
			r.recordDelay(id, time.Since(m.createdAt))
		case <-time.After(maxRehearsalWait):
			r.fail(messagesLost, "%s was accepted, but did not arrive", id)
		case <-r.ctx.Done():
		}
		return nil
	})
	if err != nil {
		r.fail(messagesLost, "%s is still deferred: %v", id, err)
	}
}

// submit passes a message to Postfix. Until the operator switches the mail servers, it plays the
// old one for migrated customers, so the resolver has their old records in its cache.
func (r *rehearsal) submit(m message, route mailRoute) (answer api.Sender, err error) {
	var lastParty party
	defer func() {
		if err != nil && !testbed.IsRejection(err) { // the caller tries again
			r.recordDeferral(m.id, lastParty, err.Error())
		}
	}()
	c := m.from
	text := c.compose(m.id)
	mailFrom := "bounces@" + ownBounceHost
	if c.oldKey != "" && !r.isMailServerSwitched.Load() {
		lastParty = byReceiver
		text, err = testbed.Sign(api.SigningKey{Domain: c.zone, Selector: "mk1",
			PrivateKey: api.SecretString(c.oldKey)}, text)
		if err != nil {
			return answer, err
		}
		return answer, testbed.Submit(sharedAddress, testbed.InboxAddress+":25", "", mailFrom, text)
	}
	lastParty = byApplication
	if answer, err = r.askSender(c); err != nil {
		return answer, err
	}
	if answer.ReturnPathDomain != nil && !route.usesOwnBounceHost {
		mailFrom = "bounces@" + *answer.ReturnPathDomain
	}
	lastParty = byMailServer
	port := submissionPort(r.sendingAddress(*answer.Pool))
	err = testbed.Submit(testbed.RemoteClient, fmt.Sprint(r.mailServer.Address, ":", port), "", mailFrom, text)
	if testbed.IsDeferral(err) {
		r.numMilterDeferrals.Add(1)
	}
	return answer, err
}

// receiveMail passes a message from the inbox to the goroutine that sent it.
func (r *rehearsal) receiveMail(text []byte, _ string) error {
	if arrival, ok := r.inTransit.LoadAndDelete(messageIDOf(text)); ok {
		arrival.(chan []byte) <- text
	}
	return nil
}

// judge requires that SPF passes, and a signature of the customer's own domain. It excuses nothing,
// because no customer removes a record, and no name server stays behind. It completes and stores d.
func (r *rehearsal) judge(c *customer, id string, text []byte, d delivery) {
	received, _ := r.inbox.Lookup(id)
	// A receiver defers mail after a temporary error (RFC 7208, section 8.6).
	var err error
	_ = r.retry(func() error { // err has the last result
		if err = r.pyspf.check(received.Client, received.MailFrom); !errors.Is(err, errSPFTemporary) {
			return nil
		}
		r.recordDeferral(id, byReceiver, "SPF: "+err.Error())
		return err
	})
	if err != nil {
		r.fail(messagesFailedSPF, "%s, from %s and %s: %v", id, received.Client, received.MailFrom, err)
	}
	var selector, domain string
	if len(received.KeyNames) > 0 {
		selector, domain, _ = strings.Cut(received.KeyNames[0], ".")
	}
	if !strings.HasSuffix("."+domain, "."+c.zone) {
		r.fail(messagesUnsigned, "%s is signed with %q", id, received.KeyNames)
		return
	}
	if _, err := r.dkimpy.Verify(text); err != nil {
		r.fail(messagesFailed, "%s, signed with %s: %v", id, selector, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if d.sentAt.After(c.lastDelivery.sentAt) {
		d.address = received.Client
		d.selector = selector
		c.lastDelivery = d
	}
}
