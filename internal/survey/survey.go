// Package survey reads the DKIM records of a platform's customers as receivers of their mail see them. It says what a stolen key would
// cost the customers (survey.go), and writes the list with which they move to authd (list.go).
//
// It needs no node, and changes nothing. It asks resolvers alone, and not too often.
package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/publicsuffix"
	"golang.org/x/sync/errgroup"

	"authd/internal/dnsprobe"
	"authd/internal/importfile"
	"authd/keys"
	"authd/zone"
)

// Public resolvers refuse clients that ask much more often, and each question makes them ask the customers' name servers.
const (
	maxQueriesPerSecond  = 500
	maxConcurrentQueries = 100 // questions without an answer yet
	// patience is how long a resolver may look for an answer. Receivers wait about as long.
	queryTimeout = 5 * time.Second
)

// Config is what Run needs.
type Config struct {
	// Resolvers are asked. None: those of this machine.
	Resolvers []netip.AddrPort
	// Progress hears how many customers are done. It may be nil.
	Progress func(done int)

	prober dnsprobe.Config // only tests fill it
}

// Record is what the customer's DNS has at the selector.
type RecordKind string

const (
	KindCNAME   RecordKind = "cname"   // a CNAME, behind which is a key
	KindPasted  RecordKind = "pasted"  // the key itself
	KindNone    RecordKind = "none"    // no key that a receiver can use
	KindUnknown RecordKind = "unknown" // nobody answered
)

// Customer is what was found of one customer.
type Customer struct {
	Line            int        `json:"line"`
	Tenant          string     `json:"tenant,omitempty"`
	Domain          string     `json:"domain"`
	Selector        string     `json:"selector"`
	Kind            RecordKind `json:"record"`
	PointsTo        string     `json:"points_to,omitempty"` // the target of the CNAME
	WeakKey         bool       `json:"short,omitempty"`     // an RSA key of fewer than 2,048 bits
	UnusableKey     bool       `json:"too_short,omitempty"` // fewer than 1,024 bits, which receivers refuse
	SharedWith      int        `json:"sharing,omitempty"`   // how many other customers have the same key
	Reason          string     `json:"reason,omitempty"`    // why there is no key, or nobody knows
	ExclusionReason string     `json:"left_out,omitempty"`  // why List leaves out the customer

	// Unbound holds the targets of the customer's CNAMEs that List did not assign to the customer.
	UnboundTargets []string `json:"unbound,omitempty"`

	selectors []string
	targets   []string // of the CNAMEs at the selectors; empty: there is none
	key       string   // the payload of the record
	algorithm keys.Algorithm
}

// Report is what a survey found. Each customer is in one of Zones, Pasted, None and Unknown.
type Report struct {
	TargetZones     []TargetZone `json:"zones"` // to which CNAMEs point; that of most customers first
	NumPasted       int          `json:"pasted"`
	NumWithoutKey   int          `json:"none"`
	NumUnknown      int          `json:"unknown"`
	NumWeakKeys     int          `json:"short"` // TooShort are among them
	NumUnusableKeys int          `json:"too_short"`
	NumSharingKeys  int          `json:"sharing"`
	Customers       []Customer   `json:"customers"`
}

// Zone is a registered domain, and how many customers' CNAMEs point there.
type TargetZone struct {
	Name         string `json:"name"`
	NumCustomers int    `json:"customers"`
}

// ErrResolver is why no survey begins if the resolver does not answer.
var ErrResolverUnavailable = errors.New("asking the resolver for the root zone")

// Run asks for the records of all customers.
func Run(ctx context.Context, c Config, list []importfile.Customer) (*Report, error) {
	c.prober.Resolvers, c.prober.Timeout = c.Resolvers, queryTimeout
	prober, err := dnsprobe.New(c.prober)
	if err != nil {
		return nil, err
	}
	// Without a resolver, all customers would be unknown, and that would take long.
	if _, err := prober.Lookup(ctx, zone.Question{Name: zone.Root, Type: zone.TypeSOA}); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrResolverUnavailable, err)
	}
	ticker := time.NewTicker(time.Second / maxQueriesPerSecond)
	defer ticker.Stop()
	r := &Report{Customers: make([]Customer, len(list))}
	var mu sync.Mutex // guards done, and calls Told one by one
	done := 0
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentQueries)
	for i, customer := range list {
		group.Go(func() error {
			r.Customers[i] = surveyCustomer(customer, func(q zone.Question) (dnsprobe.ServerView, error) {
				select {
				case <-ticker.C:
				case <-ctx.Done():
				}
				return prober.Lookup(ctx, q)
			})
			mu.Lock()
			defer mu.Unlock()
			if done++; c.Progress != nil {
				c.Progress(done)
			}
			return ctx.Err()
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	r.computeTotals()
	if r.NumWithoutKey == len(r.Customers) { // a private network's resolver may say so of all names
		return nil, errors.New("receivers find no key of any customer: are the selectors right, and does the resolver know the public DNS?")
	}
	return r, nil
}

// find asks for all selectors of a customer. The first one with a key is the one that signs.
func surveyCustomer(entry importfile.Customer, lookup func(zone.Question) (dnsprobe.ServerView, error)) Customer {
	c := Customer{Line: entry.Line, Tenant: entry.Tenant, Domain: entry.Domain.Host(), Selector: entry.Selectors[0], Kind: KindNone, selectors: entry.Selectors}
	for _, selector := range entry.Selectors {
		name, err := zone.ParseHost(selector + "._domainkey." + c.Domain)
		var view dnsprobe.ServerView
		if err == nil {
			view, err = lookup(zone.Question{Name: name, Type: zone.TypeTXT})
		}
		if err != nil {
			c.Selector, c.Kind, c.Reason = selector, KindUnknown, err.Error()
			return c
		}
		target := ""
		if len(view.Aliases) > 0 {
			target = view.Aliases[0].Host()
		}
		c.targets = append(c.targets, target)
		if c.Kind != KindNone {
			continue
		}
		if err := c.parseKey(view); err != nil {
			c.Reason = cmp.Or(c.Reason, err.Error())
			continue
		}
		c.Selector, c.PointsTo, c.Kind, c.Reason = selector, target, KindPasted, ""
		if target != "" {
			c.Kind = KindCNAME
		}
	}
	return c
}

// read reads the key that a receiver gets.
func (c *Customer) parseKey(view dnsprobe.ServerView) error {
	switch {
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		return errors.New("the CNAMEs never end")
	case len(view.Records) == 0 && len(view.Aliases) > 0:
		return fmt.Errorf("there is no key at %s, to which the CNAME points", view.Aliases[len(view.Aliases)-1].Host())
	case len(view.Records) == 0:
		return errors.New("there is no record")
	case len(view.Records) > 1:
		return fmt.Errorf("there are %d TXT records, and a receiver may read the wrong one", len(view.Records))
	}
	payload := strings.Join(view.Records[0].Strings, "")
	key, err := keys.ParseRecord(payload)
	if _, short := errors.AsType[keys.ShortKeyError](err); short {
		c.WeakKey, c.UnusableKey, c.key = true, true, payload
		return nil
	}
	if err != nil {
		return err
	}
	c.WeakKey, c.key, c.algorithm = key.CheckNewKeySize() != nil, key.Payload(), key.Algorithm
	return nil
}

// count sums up what was found.
func (r *Report) computeTotals() {
	zones, sharing := map[string]int{}, map[string]int{}
	for _, c := range r.Customers {
		sharing[c.key]++
	}
	for i := range r.Customers {
		c := &r.Customers[i]
		switch c.Kind {
		case KindCNAME:
			zones[registrableDomain(c.PointsTo)]++
		case KindPasted:
			r.NumPasted++
		case KindNone:
			r.NumWithoutKey++
		case KindUnknown:
			r.NumUnknown++
		}
		if c.key != "" {
			c.SharedWith = sharing[c.key] - 1
		}
		r.NumWeakKeys += boolToInt(c.WeakKey)
		r.NumUnusableKeys += boolToInt(c.UnusableKey)
		r.NumSharingKeys += boolToInt(c.SharedWith > 0)
	}
	r.TargetZones = []TargetZone{}
	for _, name := range slices.Sorted(maps.Keys(zones)) {
		r.TargetZones = append(r.TargetZones, TargetZone{name, zones[name]})
	}
	slices.SortStableFunc(r.TargetZones, func(a, b TargetZone) int { return b.NumCustomers - a.NumCustomers })
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// registered is the domain that somebody has registered, at or above a name.
func registrableDomain(host string) string {
	if domain, err := publicsuffix.EffectiveTLDPlusOne(host); err == nil {
		return domain
	}
	return host
}
