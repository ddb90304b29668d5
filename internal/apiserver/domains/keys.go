package domains

import (
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// viewKeys returns the published keys of d, and the time at which an active one is next replaced.
func viewKeys(st state.State, d *state.Domain) (list []api.Key, nextRotationAt *time.Time) {
	list = []api.Key{}
	for s := range d.Slots() {
		list = append(list, viewKey(st, s))
	}
	var next int64
	for i := range d.Rings {
		r := &d.Rings[i]
		if r.Active() < 0 {
			continue
		}
		at, _ := st.NextSwitch(d, r, st.Time())
		if at != 0 && (next == 0 || at < next) {
			next = at
		}
	}
	return list, request.UnixTimeOrNil(next)
}

func viewKey(st state.State, s keys.Slot) api.Key {
	if s.Since == 0 {
		s.Since = s.FirstSigned // the key is active again
	}
	return api.Key{
		Selector:  s.Selector,
		Algorithm: s.Key.Algorithm().String(),
		Bits:      s.Key.Bits(),
		Stage:     api.KeyStage(s.Stage.String()),
		Since:     request.UnixTime(st.UnixTime(s.Since)),
		Imported:  s.Key.Imported,
	}
}

// viewKeyDetails returns the published keys of d, with their schedule.
func viewKeyDetails(st state.State, d *state.Domain) []api.KeyDetails {
	list := []api.KeyDetails{}
	for i := range d.Rings {
		plan := st.Forecast(d, &d.Rings[i], st.Time())
		for slot, s := range d.Rings[i].Slots {
			if s.Stage == keys.Empty {
				continue
			}
			k := api.KeyDetails{
				Key:          viewKey(st, s),
				Leaked:       s.Leaked,
				PublicKey:    s.Key.Payload,
				DMARCResults: reports.ViewKeyDMARCResults(d, state.DMARCKeyID(s)),
			}
			endsStage := func(p state.PlannedStep) bool {
				replaces := s.Stage == keys.Active && p.To == keys.Active
				return replaces || p.Slot == slot
			}
			if n := slices.IndexFunc(plan, endsStage); n >= 0 {
				k.Until = request.UnixTimeOrNil(plan[n].At)
			}
			list = append(list, k)
		}
	}
	return list
}

// keyRecordName returns the name at which receivers look up a selector of d.
func keyRecordName(d *state.Domain, selector string) string {
	return selector + "._domainkey." + d.Name.Host()
}
