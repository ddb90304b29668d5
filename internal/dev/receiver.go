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
	"authd/zone/dnsdata"
)

// A mailReceiver simulates a mail receiver with no DNS cache. It resolves each DKIM key from
// scratch, starting at the customer's DNS provider.
type mailReceiver struct {
	dns                 *zone.Client
	providerAddrs       []string // name servers of Example DNS
	nodeAddrs           []string // DNS addresses of the nodes, tried in turn
	nextNode            int      // selects the node that is queried first
	lastQueryUnanswered bool     // no server replied to the last query
}

const (
	// maxLookupsPerKey limits the delegations and CNAMEs that the receiver follows to find one key.
	maxLookupsPerKey = 8
	// maxVerifyAttempts limits the attempts to verify a message while no name server replies. Real
	// receivers retry for days.
	maxVerifyAttempts = 5
)

// verify returns nil if message has a valid DKIM signature, and the reason otherwise. It retries
// while no name server replies.
func (r *mailReceiver) verify(ctx context.Context, message []byte) (err error) {
	for range maxVerifyAttempts {
		r.lastQueryUnanswered = false
		if err = r.verifyOnce(ctx, message); err == nil || !r.lastQueryUnanswered {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(mailSendInterval):
		}
	}
	return err
}

func (r *mailReceiver) verifyOnce(ctx context.Context, message []byte) error {
	var lookupErr error
	verifications, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{
		LookupTXT: func(name string) (texts []string, _ error) {
			texts, lookupErr = r.resolveTXT(ctx, name)
			return texts, lookupErr
		},
	})
	if lookupErr != nil {
		return lookupErr
	}
	if err == nil && len(verifications) == 0 {
		err = errors.New("message has no signature")
	}
	for _, signature := range verifications {
		if signature.Err == nil {
			return nil
		}
		err = signature.Err
	}
	return err
}

// resolveTXT returns the TXT records of name, following CNAMEs and delegations into the platform
// zone.
func (r *mailReceiver) resolveTXT(ctx context.Context, name string) ([]string, error) {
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
		case !isInPlatformZone(next):
			return nil, fmt.Errorf("%s points to %s", name, next)
		}
		if reply.Authoritative { // a CNAME, not a referral
			name = strings.TrimSuffix(next, ".")
		}
		r.nextNode++
		first := r.nextNode % len(r.nodeAddrs)
		servers = append(r.nodeAddrs[first:], r.nodeAddrs[:first]...)
	}
	return nil, fmt.Errorf("too many CNAMEs in the chain from %s", name)
}

// queryTXT sends a TXT query for name to each server in turn, and returns the first reply.
func (r *mailReceiver) queryTXT(ctx context.Context, servers []string, name string) (reply *dns.Msg, err error) {
	qname, err := dnsdata.ParseName(name)
	if err != nil {
		return reply, err
	}
	for _, server := range servers {
		var replies [][]byte
		if replies, err = r.dns.Query(ctx, server, []zone.Question{{Name: qname, Type: dnsdata.TypeTXT}}); err == nil {
			reply = new(dns.Msg)
			return reply, reply.Unpack(replies[0])
		}
	}
	r.lastQueryUnanswered = true
	return reply, err
}

// parseTXTReply returns the TXT values in reply, and the name at which the lookup continues, if
// any: the target of a CNAME, or a name server of a referral. Among several name servers it prefers
// one in the platform zone, because a real resolver would try them all.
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
		if data, ok := record.(*dns.NS); ok && !reply.Authoritative && !isInPlatformZone(next) {
			next = data.Ns
		}
	}
	return texts, next
}

func isInPlatformZone(name string) bool { return strings.HasSuffix(name, "."+seedPlatformZone+".") }
