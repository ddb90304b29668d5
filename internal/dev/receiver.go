package dev

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/zone"
)

// receiver verifies mail as somebody does who never had mail from this sender. It looks each key up in DNS, from the customer's
// provider on, and remembers nothing.
type receiver struct {
	dns           *zone.Client
	providerAddrs []string // where Example DNS answers
	nodeAddrs     []string // where the nodes answer; one that does not reply is passed over
	nextNode      int      // which node is asked first
	unreachable   bool     // no server replied to the last question
}

const (
	// maxLookups is how many delegations and aliases lead to one key at most.
	maxLookupsPerKey = 8
	// maxTries is how often a message is taken up again for which no name server replied. Real receivers do that for days.
	maxVerifyAttempts = 5
)

// verify says why no signature of a message is valid; nil: one is.
func (r *receiver) verify(ctx context.Context, message []byte) (err error) {
	for range maxVerifyAttempts {
		r.unreachable = false
		if err = r.verifyOnce(ctx, message); err == nil || !r.unreachable {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(sendInterval):
		}
	}
	return err
}

func (r *receiver) verifyOnce(ctx context.Context, message []byte) error {
	var lookupErr error // why there is no key
	verifications, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{
		LookupTXT: func(name string) (texts []string, err error) {
			texts, err = r.resolveTXT(ctx, name)
			lookupErr = err
			return texts, err
		},
	})
	if lookupErr != nil {
		return lookupErr
	}
	if err == nil && len(verifications) == 0 {
		err = errors.New("it has no signature")
	}
	for _, signature := range verifications {
		if signature.Err == nil {
			return nil
		}
		err = signature.Err
	}
	return err
}

// texts are the TXT records that a name leads to.
func (r *receiver) resolveTXT(ctx context.Context, name string) ([]string, error) {
	servers := r.providerAddrs
	for range maxLookupsPerKey {
		reply, err := r.queryTXT(ctx, servers, name)
		if err != nil {
			return nil, err
		}
		texts, next := parseTXTReply(reply)
		switch {
		case texts != nil:
			return texts, nil
		case next == "" && reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError:
			return nil, fmt.Errorf("no name server answers for %s", name)
		case next == "":
			return nil, fmt.Errorf("DNS has no record at %s", name)
		case !strings.HasSuffix(next, "."+seedPlatformZone+"."):
			return nil, fmt.Errorf("%s points to %s", name, next)
		}
		if reply.Authoritative { // an alias, and no delegation
			name = strings.TrimSuffix(next, ".")
		}
		r.nextNode++
		servers = append(r.nodeAddrs[r.nextNode%len(r.nodeAddrs):], r.nodeAddrs[:r.nextNode%len(r.nodeAddrs)]...)
	}
	return nil, fmt.Errorf("too many aliases in the chain from %s", name)
}

// ask gives the reply of the first server that has one.
func (r *receiver) queryTXT(ctx context.Context, servers []string, name string) (reply *dns.Msg, err error) {
	qname, err := zone.ParseName(name)
	if err != nil {
		return reply, err
	}
	for _, server := range servers {
		var replies [][]byte
		if replies, err = r.dns.Query(ctx, server, []zone.Question{{Name: qname, Type: zone.TypeTXT}}); err == nil {
			reply = new(dns.Msg)
			return reply, reply.Unpack(replies[0])
		}
	}
	r.unreachable = true
	return reply, err
}

// read gives the texts in a reply, or the name to which an alias or a delegation leads.
func parseTXTReply(reply *dns.Msg) (texts []string, next string) {
	for _, record := range reply.Answer {
		switch data := record.(type) {
		case *dns.TXT:
			texts = append(texts, strings.Join(data.Txt, ""))
		case *dns.CNAME:
			next = data.Target
		}
	}
	for _, record := range reply.Ns {
		if data, ok := record.(*dns.NS); ok && !reply.Authoritative {
			next = data.Ns
		}
	}
	return texts, next
}
