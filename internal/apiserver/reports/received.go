package reports

import (
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc"
)

// Received shows what receivers said of a domain's mail; nil: nothing yet.
func Received(m state.Machine, d *state.Domain) *api.Received {
	if d.Mail.Until == 0 {
		return nil
	}
	out := &api.Received{Until: request.Moment(d.Mail.Until), Failed: d.Mail.Failed, FailedSince: request.MomentOrNil(d.Mail.FailedSince), Sources: []api.FailedSource{}, MailFails: viewMailFails(m, d)}
	if len(d.Mail.Sources) == 0 {
		return out
	}
	own := serversOf(m, d.Pool)
	for _, s := range d.Mail.Sources {
		out.Sources = append(out.Sources, api.FailedSource{Address: s.Address.String(), Messages: s.Failed, Whose: own.Whose(s.Address)})
	}
	return out
}

// serversOf are the servers of a pool.
func serversOf(m state.Machine, pool string) *dmarc.Servers {
	own := new(dmarc.Servers)
	if p, ok := m.Zones().Pool(pool); ok {
		own.Add(p.SPF)
	}
	return own
}

func viewMailFails(m state.Machine, d *state.Domain) *api.MailFails {
	key, isNew, ok := m.MailFails(d)
	if !ok {
		return nil
	}
	out := &api.MailFails{Since: request.Moment(d.Mail.FailsSince), Selector: d.Selector(key), NewKey: isNew, Receivers: []string{}}
	for i, address := range largeReceivers {
		if d.Mail.Fails&(1<<i) != 0 {
			out.Receivers = append(out.Receivers, address)
		}
	}
	return out
}

// KeyReceived shows what receivers said of mail with a key; nil: nothing yet.
func KeyReceived(d *state.Domain, key uint32) *api.KeyReceived {
	i := slices.IndexFunc(d.Mail.Keys, func(k state.KeyMail) bool { return k.Key == key })
	if i < 0 {
		return nil
	}
	sum := d.Mail.Keys[i]
	return &api.KeyReceived{Since: request.Moment(sum.Since), Passed: sum.Passed, Failed: sum.Failed}
}
