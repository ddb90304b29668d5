package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/route53"

	"authd/zone"
	"authd/zone/transfer"
)

// hostedZone is a copy of a platform zone at Amazon Route 53, whose name servers answer with it also while all nodes are off.
//
// Each second, the agent asks the nodes for the serial of the zone. If it is new, the agent copies the whole zone, and sends
// what differs. Each hour, and after any doubt, it first reads what Amazon has. So an agent that was killed, and a second one,
// need no lock.
//
// The hosted zone may have records of others. The agent changes a record only if authd made it: see owns. The NS and SOA
// records of the zone itself are Amazon's.
//
// The record with authd's serial comes last, when Amazon says that all its servers have the rest (INSYNC). So the leader
// knows which changes Amazon answers.
type hostedZone struct {
	name  string // of the zone, with a dot at its end
	id    string
	cloud *route53.Client
	// newest gives the latest serial that a node has, and copy the zone with it.
	newest func(ctx context.Context) (serial uint32, copy func(context.Context) (uint32, []transfer.Record, error), err error)
	// shares tells which domains are below the same registered domain: it gives equal texts for their IDs.
	shares func(ctx context.Context) (map[string]string, error)
	disk   *disk
	logger *slog.Logger

	has      map[setName]recordSet // what Amazon has; nil: not known
	most     int                   // how many record sets the hosted zone has room for
	made     map[setName]bool      // sets without a domain's ID that the agent made
	unsaved  bool                  // the disk has another list of them
	refused  map[string]string     // why Amazon does not take the sets of a name
	left     map[string]string     // why the agent did not try
	old      bool                  // Amazon has something that authd changed or removed
	copied   uint32                // the serial of the zone that was sent last
	compared time.Time
	syncing  []syncing
	busy     bool      // there is more to ask about them at once
	settled  time.Time // until then, servers may lack changes whose IDs are lost
	called   time.Time
	logged   string // the last trouble in the log
}

// setName is an owner and a type. Special characters are as Amazon writes them.
type setName struct{ name, kind string }

type recordSet struct {
	ttl     int64
	values  []string // sorted
	strange bool     // it has a routing policy, or is an alias: the agent makes none of these
}

func (s recordSet) equal(o recordSet) bool {
	return s.ttl == o.ttl && s.strange == o.strange && slices.Equal(s.values, o.values)
}

// syncing is a copy that Amazon has accepted.
type syncing struct {
	changes []string  // not at all servers yet
	serial  recordSet // what to write then
}

const (
	copyEvery    = time.Second
	compareEvery = time.Hour
	refusedEvery = 5 * time.Minute // after Amazon refused something
	// settleTime is how long after a restart the serial is not written: an agent before may have sent changes. Amazon says
	// that they usually take a minute.
	settleTime = 2 * time.Minute
	// fullAt is the part of the hosted zone's room from which on the agent warns.
	fullAt = 0.8
)

// run copies the zone until ctx ends.
func (z *hostedZone) run(ctx context.Context) {
	for pause := copyEvery; ctx.Err() == nil; {
		err := z.round(ctx)
		switch {
		case err != nil:
			pause = min(max(2*pause, copyEvery), lastPause)
		case z.busy:
			pause = 0
		default:
			pause = copyEvery
		}
		z.logTrouble(err)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// logTrouble writes a trouble into the log, once.
func (z *hostedZone) logTrouble(err error) {
	trouble := ""
	if err != nil {
		trouble = err.Error()
	} else if list := z.troubles(); len(list) > 0 {
		trouble = strings.Join(list[:min(len(list), 5)], "; ")
	}
	if trouble == z.logged {
		return
	}
	if z.logged = trouble; trouble == "" {
		z.logger.Info("Route 53 has the whole zone again")
		return
	}
	z.logger.Warn("Route 53 lacks something of the zone", "troubles", max(1, len(z.troubles())), "error", trouble)
}

// troubles are the records that Amazon does not have, and why.
func (z *hostedZone) troubles() (list []string) {
	for _, some := range []map[string]string{z.refused, z.left} {
		for _, name := range slices.Sorted(maps.Keys(some)) {
			list = append(list, name+": "+some[name])
		}
	}
	if fullest := int(fullAt * float64(z.most)); z.most > 0 && len(z.has) > fullest {
		list = append(list, fmt.Sprintf("the hosted zone has more than %d records, and room for %d: ask Amazon for a higher quota", fullest, z.most))
	}
	return list
}

// round does what is due.
func (z *hostedZone) round(ctx context.Context) error {
	if err := z.finish(ctx); err != nil {
		return err
	}
	serial, copy, err := z.newest(ctx)
	if err != nil {
		return err
	}
	compare := z.has == nil || time.Since(z.compared) >= compareEvery
	if serial == z.copied && !compare {
		return nil
	}
	if compare {
		if err := z.compare(ctx); err != nil {
			return err
		}
	}
	serial, records, err := copy(ctx)
	if err != nil {
		return err
	}
	if had, ok := z.serial(); ok && int32(serial-had) < 0 {
		return fmt.Errorf("the nodes have serial %d of the zone, and Route 53 has %d already: the nodes that have it do not answer", serial, had)
	}
	want, text, unproven := z.wanted(records)
	if err := z.makeRoom(ctx, want, unproven); err != nil {
		return err
	}
	changes, err := z.send(ctx, z.plan(want))
	if err = errors.Join(err, z.save()); err != nil {
		return err
	}
	if z.copied = serial; z.old {
		text = recordSet{} // a stolen key may be among that, so the leader must not believe that it is gone
	}
	if len(z.refused) > 0 {
		z.compared = time.Now().Add(refusedEvery - compareEvery)
	}
	z.sent(changes, text)
	return nil
}

// sent notes that Amazon has accepted a copy. While an older one is on its way to Amazon's servers, newer ones are taken together.
func (z *hostedZone) sent(changes []string, serial recordSet) {
	if n := len(z.syncing); n > 1 {
		z.syncing[n-1] = syncing{append(z.syncing[n-1].changes, changes...), serial}
		return
	}
	z.syncing = append(z.syncing, syncing{changes, serial})
}

// serialName is the set that has authd's serial.
func (z *hostedZone) serialName() setName { return setName{"_serial.dkim." + z.name, "TXT"} }

// serial is the one that Amazon answers.
func (z *hostedZone) serial() (uint32, bool) {
	values := z.has[z.serialName()].values
	if len(values) != 1 {
		return 0, false
	}
	n, err := strconv.ParseUint(strings.Trim(values[0], `"`), 10, 32)
	return uint32(n), err == nil
}

// wanted is the zone as Amazon should have it, without the serial, which comes later. unproven are the sets of domains that never
// proved anything: nodes send them behind the serial.
func (z *hostedZone) wanted(records []transfer.Record) (want map[setName]recordSet, serial recordSet, unproven []setName) {
	want, z.left = make(map[setName]recordSet, len(records)), map[string]string{}
	for _, r := range records {
		name := setName{amazonText(r.Name), r.Type}
		_, behind := want[z.serialName()]
		if r.Name == z.name && (r.Type == "NS" || r.Type == "SOA") {
			continue
		}
		set, more := want[name]
		if behind && !more {
			unproven = append(unproven, name)
		}
		set.ttl, set.values = int64(r.TTL), append(set.values, amazonText(r.Value))
		want[name] = set
	}
	for _, set := range want {
		slices.Sort(set.values)
	}
	serial = want[z.serialName()]
	delete(want, z.serialName())
	return want, serial, unproven
}

// amazonText writes special characters as Amazon does: in octal, and not in decimal as zone files have them.
func amazonText(text string) string {
	if strings.HasPrefix(text, "*.") {
		text = `\042` + text[1:] // 42 is the star, and becomes 052
	}
	if !strings.Contains(text, `\`) {
		return text
	}
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' || i+1 == len(text) {
			b.WriteByte(text[i])
			continue
		}
		if i+4 <= len(text) {
			if n, err := strconv.ParseUint(text[i+1:i+4], 10, 8); err == nil {
				fmt.Fprintf(&b, `\%03o`, n)
				i += 3
				continue
			}
		}
		b.WriteString(text[i : i+2])
		i++
	}
	return b.String()
}

// owns says whether authd made a set. No name of others has a domain's ID, which nobody can guess. For other names, the agent
// keeps a list. If that is lost, a set that is as authd wants it counts as made.
func (z *hostedZone) owns(s setName) bool { return hasID(s.name) || z.made[s] || s == z.serialName() }

func hasID(name string) bool { return idIn(name) != "" }

// idIn is the ID of the domain that a name is for; empty: it is for none.
func idIn(name string) string {
	const length, letters = 26, "abcdefghijklmnopqrstuvwxyz234567"
	for label := range strings.SplitSeq(name, ".") {
		if len(label) == length && strings.Trim(label, letters) == "" {
			return label
		}
	}
	return ""
}

// plan says what to change, for each name together.
func (z *hostedZone) plan(want map[setName]recordSet) []*nameChange {
	byName := map[string]*nameChange{}
	of := func(s setName) *nameChange {
		if byName[s.name] == nil {
			byName[s.name] = &nameChange{name: s.name}
		}
		return byName[s.name]
	}
	for s, had := range z.has {
		if _, stays := want[s]; !stays && z.owns(s) && s != z.serialName() && !had.strange {
			of(s).delete(s, had)
		}
	}
	for s, set := range want {
		had, there := z.has[s]
		switch {
		case there && had.equal(set):
			z.note(s, true)
		case there && (!z.owns(s) || had.strange):
			z.left[s.name] = fmt.Sprintf("somebody else made the %s record at Route 53. Delete it there, and the agent makes authd's", s.kind)
		case !there && !hasID(s.name):
			of(s).create(s, set)
		default:
			of(s).replace(s, set, there)
		}
	}
	list := slices.Collect(maps.Values(byName))
	z.old = slices.ContainsFunc(list, func(c *nameChange) bool { return z.refused[c.name] != "" && c.ends })
	list = slices.DeleteFunc(list, func(c *nameChange) bool { return z.refused[c.name] != "" })
	// What ends a key is short, so it comes first.
	slices.SortFunc(list, func(a, b *nameChange) int { return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(a.name, b.name)) })
	return list
}

// madeFile lists the sets that the agent made, if their names do not say it.
const madeFile = "made.json"

// note notes whether the agent made a set.
func (z *hostedZone) note(s setName, made bool) {
	if hasID(s.name) || z.made[s] == made {
		return
	}
	if z.unsaved = true; made {
		z.made[s] = true
	} else {
		delete(z.made, s)
	}
}

func (z *hostedZone) save() error {
	if !z.unsaved {
		return nil
	}
	var list []string
	for s := range z.made {
		list = append(list, s.kind+" "+s.name)
	}
	slices.Sort(list)
	text, err := json.Marshal(list)
	if err != nil {
		return err
	}
	err = z.disk.replace(madeFile, text)
	z.unsaved = err != nil
	return err
}

func (z *hostedZone) load() error {
	z.made = map[setName]bool{}
	root, err := z.disk.open()
	if err != nil {
		return err
	}
	defer root.Close()
	text, err := root.ReadFile(madeFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var list []string
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	for _, one := range list {
		kind, name, _ := strings.Cut(one, " ")
		z.made[setName{name, kind}] = true
	}
	return err
}

// zoneAt asks all nodes for the serial of a zone, and copies it from one that has the latest.
type zoneAt struct {
	apex    zone.Name
	key     transfer.Key
	servers []netip.AddrPort
}

func (a *zoneAt) newest(ctx context.Context) (serial uint32, copy func(context.Context) (uint32, []transfer.Record, error), err error) {
	const patience = time.Second
	type answer struct {
		server netip.AddrPort
		serial uint32
		err    error
	}
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	answers := make(chan answer, len(a.servers))
	for _, s := range a.servers {
		go func() {
			serial, err := transfer.AskSerial(limited, s, a.key, a.apex)
			answers <- answer{s, serial, err}
		}()
	}
	var best *answer
	for range a.servers {
		one := <-answers
		if err = errors.Join(err, one.err); one.err == nil && (best == nil || int32(one.serial-best.serial) > 0) {
			best = &one
		}
	}
	if best == nil {
		return 0, nil, err
	}
	return best.serial, func(ctx context.Context) (uint32, []transfer.Record, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		return transfer.Copy(ctx, best.server, a.key, a.apex)
	}, nil
}

// shares copies the list of domains that are below the same registered domain, from any node.
func (a *zoneAt) shares(ctx context.Context) (list map[string]string, err error) {
	for _, server := range a.servers {
		_, records, failed := transfer.Copy(ctx, server, a.key, zone.Shares)
		if failed != nil {
			err = errors.Join(err, failed)
			continue
		}
		list = make(map[string]string, len(records))
		for _, r := range records {
			list[idIn(r.Name)] = r.Value
		}
		return list, nil
	}
	return nil, err
}
