// Package survey looks up the DKIM records of a platform's customers as mail receivers see them,
// before a migration to authd. It reports weak and shared keys and where CNAME records point, and
// writes the list for importing the customers.
//
// It needs no node and changes nothing. It queries only recursive resolvers, at a limited rate.
// Start with [Run] and [Report.ImportCSV].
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

// Public resolvers block clients that query much faster, and each query also reaches a customer's
// name servers.
const (
	maxQueriesPerSecond  = 500
	maxConcurrentQueries = 100
	// queryTimeout is how long a resolver may take to answer. Mail receivers wait about as long.
	queryTimeout = 5 * time.Second
)

// A Config configures [Run].
type Config struct {
	// Resolvers lists the resolvers to query. If it is empty, the system's resolvers are used.
	Resolvers []netip.AddrPort
	// Progress, if not nil, is called with the number of customers surveyed so far.
	Progress func(done int)

	prober dnsprobe.Config // set only by tests
}

// A RecordKind classifies what a customer's DNS has at a DKIM selector.
type RecordKind string

const (
	KindCNAME   RecordKind = "cname"   // a CNAME record that leads to a key
	KindTXT     RecordKind = "txt"     // a TXT record with the key itself
	KindNone    RecordKind = "none"    // no key that a receiver can parse
	KindUnknown RecordKind = "unknown" // the lookup failed
)

// A Customer is the survey result for one line of the list. A domain may have a line per vendor.
type Customer struct {
	Line                 int        `json:"line"`
	Tenant               string     `json:"tenant,omitempty"`
	Domain               string     `json:"domain"`
	Selector             string     `json:"selector"`
	Kind                 RecordKind `json:"record_type"`
	Outcome              Outcome    `json:"outcome"`
	CNAMETarget          string     `json:"cname_target,omitempty"`                // the target of the CNAME
	WeakKey              bool       `json:"weak_key,omitempty"`                    // an RSA key of fewer than 2,048 bits
	UnusableKey          bool       `json:"unusable_key,omitempty"`                // fewer than 1,024 bits, which receivers reject
	NumOthersWithSameKey int        `json:"other_domains_with_same_key,omitempty"` // number of other customers with the same key
	NoKeyReason          string     `json:"no_key_reason,omitempty"`               // why the kind is KindNone or KindUnknown
	ExclusionReason      string     `json:"exclusion_reason,omitempty"`            // why Report.ImportCSV omits the customer

	// UnboundTargets holds the targets of the customer's CNAME records that [Report.ImportCSV] did
	// not assign to the customer.
	UnboundTargets []string `json:"unmatched_targets,omitempty"`

	// ReplacedSelectors holds the selectors whose keys disappear once authd serves their targets,
	// because only the active key is imported. Mail that they signed then fails DKIM.
	ReplacedSelectors []string `json:"replaced_selectors,omitempty"`

	selectors       []string
	cnameTargets    []string          // CNAME target of each selector, or ""
	vendorSelectors []string          // selectors whose CNAME chain enters a vendor's zone
	otherKeys       []int             // indexes of the selectors that have a key besides the active one
	boundTargets    map[string]string // by selector
	activeKeyRecord string            // the DKIM record of the active key
	algorithm       keys.Algorithm
}

// A Report is the result of a survey.
type Report struct {
	TargetZones     []TargetZone    `json:"target_zones"`   // most customers first
	OutcomeCounts   map[Outcome]int `json:"outcome_counts"` // each element of Customers counts once
	NumWeakKeys     int             `json:"weak_key_count"` // includes NumUnusableKeys
	NumUnusableKeys int             `json:"unusable_key_count"`
	NumSharingKeys  int             `json:"shared_key_count"`
	Customers       []Customer      `json:"customers"`
}

// A TargetZone is a registrable domain and the number of customers whose CNAME records point into
// it.
type TargetZone struct {
	Name         string `json:"name"`
	NumCustomers int    `json:"customer_count"`
}

// ErrResolverUnavailable means that a survey did not start because the resolver failed a test
// query.
var ErrResolverUnavailable = errors.New("query resolver for the root zone")

// Run looks up the DKIM records of all customers in list. It returns an error if none of them has a
// key, which suggests wrong selectors or an unsuitable resolver.
func Run(ctx context.Context, c Config, list []importfile.Customer) (*Report, error) {
	c.prober.Resolvers = c.Resolvers
	c.prober.Timeout = queryTimeout
	prober, err := dnsprobe.New(c.prober)
	if err != nil {
		return nil, err
	}
	// Test the resolver first. Otherwise every lookup would time out, which would take a long time.
	if _, err := prober.Lookup(ctx, zone.Question{Name: zone.Root, Type: zone.TypeSOA}); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrResolverUnavailable, err)
	}
	ticker := time.NewTicker(time.Second / maxQueriesPerSecond)
	defer ticker.Stop()
	r := &Report{Customers: make([]Customer, len(list))}
	var mu sync.Mutex // guards done and serializes calls of Progress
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
			done++
			if c.Progress != nil {
				c.Progress(done)
			}
			return ctx.Err()
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	r.computeTotals()
	r.Classify(nil, TargetPattern{})
	if r.OutcomeCounts[OutcomeNoKey] == len(r.Customers) { // a private network's resolver may deny all public names
		return nil, errors.New("no customer has a DKIM key: check the selectors, and that the resolver can resolve public names")
	}
	return r, nil
}

// surveyCustomer looks up all selectors of a customer. The first that has a key is taken as the
// active one.
func surveyCustomer(entry importfile.Customer, lookup func(zone.Question) (dnsprobe.ServerView, error)) Customer {
	c := Customer{Line: entry.Line, Tenant: entry.Tenant, Domain: entry.Domain.Host(), Selector: entry.Selectors[0], Kind: KindNone, selectors: entry.Selectors}
	for i, selector := range entry.Selectors {
		name, err := zone.ParseHost(selector + "._domainkey." + c.Domain)
		var view dnsprobe.ServerView
		if err == nil {
			view, err = lookup(zone.Question{Name: name, Type: zone.TypeTXT})
		}
		if err != nil {
			c.Selector = selector
			c.Kind = KindUnknown
			c.NoKeyReason = err.Error()
			return c
		}
		target := ""
		if len(view.Aliases) > 0 {
			target = view.Aliases[0].Host()
		}
		c.cnameTargets = append(c.cnameTargets, target)
		if slices.ContainsFunc(view.Aliases, func(n zone.Name) bool { return isVendorHost(n.Host()) }) {
			c.vendorSelectors = append(c.vendorSelectors, selector)
		}
		if hasKey(view) && (c.Kind != KindNone || len(view.Records) > 1) {
			c.otherKeys = append(c.otherKeys, i)
		}
		if c.Kind != KindNone {
			continue
		}
		if err := c.parseKey(view); err != nil {
			c.NoKeyReason = cmp.Or(c.NoKeyReason, err.Error())
			continue
		}
		c.Selector = selector
		c.CNAMETarget = target
		c.Kind = KindTXT
		c.NoKeyReason = ""
		if target != "" {
			c.Kind = KindCNAME
		}
	}
	return c
}

// hasKey reports whether any record in view is a key. A receiver may choose any of them.
func hasKey(view dnsprobe.ServerView) bool {
	for i := range view.Records {
		if new(Customer).parseKey(dnsprobe.ServerView{Records: view.Records[i : i+1]}) == nil {
			return true
		}
	}
	return false
}

// parseKey records in c the key that a receiver would get from view, or returns why there is none.
func (c *Customer) parseKey(view dnsprobe.ServerView) error {
	switch {
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		return errors.New("CNAME chain loops or is too long")
	case len(view.Records) == 0 && len(view.Aliases) > 0:
		return fmt.Errorf("no key at CNAME target %s", view.Aliases[len(view.Aliases)-1].Host())
	case len(view.Records) == 0:
		return errors.New("no TXT record")
	case len(view.Records) > 1:
		return fmt.Errorf("found %d TXT records, so receivers may use the wrong one", len(view.Records))
	}
	payload := strings.Join(view.Records[0].TXTStrings, "")
	key, err := keys.ParseRecord(payload)
	if _, short := errors.AsType[keys.ShortKeyError](err); short {
		c.WeakKey = true
		c.UnusableKey = true
		c.activeKeyRecord = payload
		return nil
	}
	if err != nil {
		return err
	}
	c.WeakKey, c.activeKeyRecord, c.algorithm = key.CheckNewKeySize() != nil, key.Payload(), key.Algorithm
	return nil
}

// computeTotals sets the report's counters and each customer's NumOthersWithSameKey.
func (r *Report) computeTotals() {
	zones := map[string]int{}
	sharing := r.countDomainsBy(func(c *Customer) string { return c.activeKeyRecord })
	for i := range r.Customers {
		c := &r.Customers[i]
		if c.Kind == KindCNAME {
			zones[registrableDomain(c.CNAMETarget)]++
		}
		if c.activeKeyRecord != "" {
			c.NumOthersWithSameKey = sharing[c.activeKeyRecord] - 1
		}
		r.NumWeakKeys += boolToInt(c.WeakKey)
		r.NumUnusableKeys += boolToInt(c.UnusableKey)
		r.NumSharingKeys += boolToInt(c.NumOthersWithSameKey > 0)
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

// registrableDomain returns the registrable domain of host according to the public suffix list, or
// host itself if it has none.
func registrableDomain(host string) string {
	if domain, err := publicsuffix.EffectiveTLDPlusOne(host); err == nil {
		return domain
	}
	return host
}
