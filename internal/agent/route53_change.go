package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/aws-sdk-go-v2/service/route53/types"

	"authd/api"
)

// Limits of Route 53: https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/DNSLimitations.html
const (
	cloudRecords = 1000   // values in a request. What replaces others counts twice
	cloudChars   = 32_000 // of all these values
	// cloudPace is the time between two requests. An account has five a second, and this leaves one to others.
	cloudPace = 250 * time.Millisecond
	// mostRefused bounds how many names are tried one by one after Amazon refused a request.
	mostRefused = 20
)

// nameChange is what changes at one name. It is never divided, because a CNAME record stands alone.
type nameChange struct {
	name           string
	changes        []setChange
	records, chars int  // as Amazon counts them
	size           int  // characters of the new values
	grows          int  // by how many sets
	ends           bool // something that Amazon has is changed or removed
}

type setChange struct {
	action types.ChangeAction
	set    setName
	to     recordSet
}

func (c *nameChange) add(action types.ChangeAction, s setName, to recordSet, times int) {
	for _, v := range to.values {
		c.records, c.chars = c.records+times, c.chars+times*len(v)
		if action != types.ChangeActionDelete {
			c.size += len(v)
		}
	}
	at := len(c.changes)
	if action == types.ChangeActionDelete { // what takes its place must not stand beside it
		at = 0
	}
	c.changes = slices.Insert(c.changes, at, setChange{action, s, to})
}

func (c *nameChange) delete(s setName, had recordSet) {
	c.grows, c.ends = c.grows-1, true
	c.add(types.ChangeActionDelete, s, had, 1)
}

func (c *nameChange) create(s setName, to recordSet) {
	c.grows++
	c.add(types.ChangeActionCreate, s, to, 1)
}

func (c *nameChange) replace(s setName, to recordSet, there bool) {
	if c.ends = c.ends || there; !there {
		c.grows++
	}
	c.add(types.ChangeActionUpsert, s, to, 2)
}

// send sends changes in as few requests as Amazon allows. It returns the requests that are not at all servers yet.
func (z *hostedZone) send(ctx context.Context, all []*nameChange) (ids []string, err error) {
	var batch []*nameChange
	count, records, chars := len(z.has), 0, 0
	for _, c := range all {
		switch {
		case c.records > cloudRecords || c.chars > cloudChars:
			z.left[c.name] = fmt.Sprintf("Route 53 takes %d values with %d characters at once, and this name has more", cloudRecords, cloudChars)
			z.old = z.old || c.ends
			continue
		case c.grows > 0 && z.most > 0 && count+c.grows > z.most:
			z.left[c.name] = fmt.Sprintf("the hosted zone is full: ask Amazon for room for more than %d records", z.most)
			continue
		}
		if records+c.records > cloudRecords || chars+c.chars > cloudChars {
			if ids, err = z.change(ctx, batch, ids); err != nil {
				return ids, err
			}
			batch, records, chars = nil, 0, 0
		}
		batch, records, chars, count = append(batch, c), records+c.records, chars+c.chars, count+c.grows
	}
	return z.change(ctx, batch, ids)
}

// change makes one request. If Amazon refuses it, it did nothing, so half of the changes are tried at a time. Whoever is to
// blame is left out for a while.
func (z *hostedZone) change(ctx context.Context, all []*nameChange, ids []string) ([]string, error) {
	if len(all) == 0 {
		return ids, nil
	}
	in := &types.ChangeBatch{}
	for _, c := range all {
		for _, one := range c.changes {
			set := &types.ResourceRecordSet{Name: &one.set.name, Type: types.RRType(one.set.kind), TTL: &one.to.ttl}
			for _, v := range one.to.values {
				set.ResourceRecords = append(set.ResourceRecords, types.ResourceRecord{Value: &v})
			}
			in.Changes = append(in.Changes, types.Change{Action: one.action, ResourceRecordSet: set})
		}
	}
	var out *route53.ChangeResourceRecordSetsOutput
	err := z.call(ctx, func(ctx context.Context) (err error) {
		out, err = z.cloud.ChangeResourceRecordSets(ctx, &route53.ChangeResourceRecordSetsInput{HostedZoneId: &z.id, ChangeBatch: in})
		return err
	})
	if code, message := cloudCode(err); code == "InvalidChangeBatch" || code == "InvalidInput" {
		if len(all) > 1 && len(z.refused) < mostRefused {
			if ids, err = z.change(ctx, all[:len(all)/2], ids); err != nil {
				return ids, err
			}
			return z.change(ctx, all[len(all)/2:], ids)
		}
		if len(all) == 1 {
			if gone, err := z.gone(ctx, all[0]); gone || err != nil {
				return ids, err
			}
		}
		for _, c := range all {
			z.refused[c.name] = "Route 53 refuses it: " + message
			z.old = z.old || c.ends
		}
		return ids, nil
	}
	if err != nil {
		z.has = nil // nobody knows whether Amazon did it
		return ids, err
	}
	for _, c := range all {
		for _, one := range c.changes {
			if one.action == types.ChangeActionDelete {
				delete(z.has, one.set)
			} else {
				z.has[one.set] = one.to
			}
			z.note(one.set, one.action != types.ChangeActionDelete)
		}
	}
	return append(ids, aws.ToString(out.ChangeInfo.Id)), nil
}

// gone says whether somebody else has removed what a change removes, such as a second agent. Amazon refuses to remove it twice.
func (z *hostedZone) gone(ctx context.Context, c *nameChange) (bool, error) {
	for _, one := range c.changes {
		if one.action != types.ChangeActionDelete {
			return false, nil
		}
		var page *route53.ListResourceRecordSetsOutput
		if err := z.call(ctx, func(ctx context.Context) (err error) {
			page, err = z.cloud.ListResourceRecordSets(ctx, &route53.ListResourceRecordSetsInput{
				HostedZoneId: &z.id, StartRecordName: &one.set.name, StartRecordType: types.RRType(one.set.kind), MaxItems: aws.Int32(1),
			})
			return err
		}); err != nil {
			return false, err
		}
		for _, s := range page.ResourceRecordSets {
			if aws.ToString(s.Name) == one.set.name && string(s.Type) == one.set.kind {
				return false, nil
			}
		}
	}
	for _, one := range c.changes {
		delete(z.has, one.set)
		z.note(one.set, false)
	}
	return true, nil
}

// finish asks whether all of Amazon's servers have the oldest copy, and then writes its serial.
func (z *hostedZone) finish(ctx context.Context) error {
	const most = 3 // new changes are waiting
	z.busy = false
	for range most {
		if len(z.syncing) == 0 || time.Now().Before(z.settled) {
			return nil
		}
		s := &z.syncing[0]
		if len(s.changes) > 0 {
			var out *route53.GetChangeOutput
			if err := z.call(ctx, func(ctx context.Context) (err error) {
				out, err = z.cloud.GetChange(ctx, &route53.GetChangeInput{Id: &s.changes[0]})
				return err
			}); err != nil {
				return err
			}
			if out.ChangeInfo.Status != types.ChangeStatusInsync {
				return nil
			}
			s.changes = s.changes[1:]
			continue
		}
		if z.has == nil {
			return nil // after a failed request, first compare
		}
		name := z.serialName()
		if had := z.has[name]; len(s.serial.values) > 0 && !had.equal(s.serial) {
			c := &nameChange{name: name.name}
			c.replace(name, s.serial, true)
			if _, err := z.change(ctx, []*nameChange{c}, nil); err != nil {
				return err
			}
		}
		z.syncing = z.syncing[1:]
	}
	z.busy = true
	return nil
}

// compare reads all that the hosted zone has.
func (z *hostedZone) compare(ctx context.Context) error {
	var limit *route53.GetHostedZoneLimitOutput
	if err := z.call(ctx, func(ctx context.Context) (err error) {
		limit, err = z.cloud.GetHostedZoneLimit(ctx, &route53.GetHostedZoneLimitInput{HostedZoneId: &z.id, Type: types.HostedZoneLimitTypeMaxRrsetsByZone})
		return err
	}); err != nil {
		return err
	}
	has, pages := map[setName]recordSet{}, map[string]bool{}
	in := &route53.ListResourceRecordSetsInput{HostedZoneId: &z.id}
	for more := true; more; {
		var page *route53.ListResourceRecordSetsOutput
		if err := z.call(ctx, func(ctx context.Context) (err error) {
			page, err = z.cloud.ListResourceRecordSets(ctx, in)
			return err
		}); err != nil {
			return err
		}
		for _, s := range page.ResourceRecordSets {
			set := recordSet{ttl: aws.ToInt64(s.TTL), strange: s.AliasTarget != nil || s.SetIdentifier != nil}
			for _, r := range s.ResourceRecords {
				set.values = append(set.values, aws.ToString(r.Value))
			}
			slices.Sort(set.values)
			has[setName{aws.ToString(s.Name), string(s.Type)}] = set
		}
		more = page.IsTruncated
		at := aws.ToString(page.NextRecordName) + " " + string(page.NextRecordType) + " " + aws.ToString(page.NextRecordIdentifier)
		if more && pages[at] {
			return fmt.Errorf("asking Route 53 for all records: it sends the same ones again, from %q on", at)
		}
		pages[at] = true
		in.StartRecordName, in.StartRecordType, in.StartRecordIdentifier = page.NextRecordName, page.NextRecordType, page.NextRecordIdentifier
	}
	if _, ok := has[setName{z.name, "SOA"}]; !ok { // the agent would delete the customers of another zone
		return fmt.Errorf("hosted_zone: %s is not the hosted zone of %s", z.id, z.name)
	}
	const amazons = 2 // the NS and SOA records of the zone
	if z.has == nil && len(has) > amazons {
		z.settled = time.Now().Add(settleTime)
	}
	z.has, z.most = has, int(aws.ToInt64(limit.Limit.Value))
	z.compared, z.refused = time.Now(), map[string]string{}
	return nil
}

// call makes a request when it is time for it. If Amazon is busy, it did nothing, and the request is repeated.
func (z *hostedZone) call(ctx context.Context, do func(context.Context) error) error {
	for pause := cloudPace; ; pause = min(2*pause, lastPause) {
		select {
		case <-time.After(time.Until(z.called.Add(pause))):
		case <-ctx.Done():
			return ctx.Err()
		}
		limited, cancel := context.WithTimeout(ctx, vendorTime)
		err := do(limited)
		cancel()
		z.called = time.Now()
		if ours, is := errors.AsType[*accountError](err); is { // the access key cannot be read
			return ours
		}
		code, message := cloudCode(err)
		if amazonProblems[code] == api.AccountKeyRefused {
			return &accountError{api.AccountKeyRefused, message}
		}
		switch code {
		case "Throttling", "ThrottlingException", "PriorRequestNotComplete":
			continue
		case "AccessDenied", "AccessDeniedException":
			return fmt.Errorf("the access key lacks a right: %s", message)
		case "NoSuchHostedZone":
			return fmt.Errorf("hosted_zone: Route 53 has no hosted zone %s", z.id)
		}
		return err
	}
}

// cloudCode is Amazon's name of an error; empty: it is none of Amazon's.
func cloudCode(err error) (code, message string) {
	if e, ok := errors.AsType[*types.InvalidChangeBatch](err); ok {
		return e.ErrorCode(), strings.Join(append(e.Messages, e.ErrorMessage()), " ")
	}
	if e, ok := errors.AsType[interface {
		error
		ErrorCode() string
		ErrorMessage() string
	}](err); ok {
		return e.ErrorCode(), e.ErrorMessage()
	}
	return "", ""
}
