package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"authd/cluster/fairqueue"
)

// A hosted zone has room for so many records, and anybody can prove thousands of names below one registered domain, or claim names without
// any proof. So registered domains share the room, and claims get what is left. What is there of proven domains stays: receivers ask for it.

// makeRoom leaves out what has to leave the room to others. unproven are the sets of domains that never proved anything.
func (z *hostedZone) makeRoom(ctx context.Context, want map[setName]recordSet, unproven []setName) error {
	if z.most == 0 {
		return nil
	}
	const platforms = "" // own records, and those that others made
	room := fairqueue.NewRoom(int64(z.most))
	room.Has(platforms, 1) // the serial
	for s := range z.has {
		if _, ours := want[s]; !ours && !z.owns(s) {
			room.Has(platforms, 1)
		}
	}
	without := make(map[setName]bool, len(unproven))
	for _, s := range unproven {
		without[s] = true
	}
	proven := map[string][]setName{} // by ID
	for s := range want {
		if id := idIn(s.name); id == "" {
			room.Has(platforms, 1)
		} else if !without[s] {
			proven[id] = append(proven[id], s)
		}
	}
	if err := z.shareRoom(ctx, want, proven, room, len(want)-len(without)); err != nil {
		return err
	}
	z.leaveRest(want, unproven, room)
	return nil
}

// shareRoom divides the room between registered domains. A domain comes with all of its records, or with none.
func (z *hostedZone) shareRoom(ctx context.Context, want map[setName]recordSet, proven map[string][]setName, room *fairqueue.Room, count int) error {
	shares := map[string]string{}
	if count > z.most/2 { // otherwise, nobody has more than is left
		var err error
		if shares, err = z.shares(ctx); err != nil {
			return err
		}
	}
	left := 0
	for _, there := range []bool{true, false} {
		for _, id := range slices.Sorted(maps.Keys(proven)) {
			sets := proven[id]
			if slices.ContainsFunc(sets, func(s setName) bool { _, has := z.has[s]; return has }) != there {
				continue
			}
			share := shares[id]
			if share == "" {
				share = id
			}
			if there {
				room.Has(share, int64(len(sets)))
			} else if !room.Take(share, int64(len(sets))) {
				left++
				for _, s := range sets {
					delete(want, s)
				}
			}
		}
	}
	if left > 0 {
		is := "is full"
		if room.Free() > 0 {
			is = "fills up"
		}
		z.left["*."+z.name] = fmt.Sprintf("the hosted zone %s: ask Amazon for room for more than %d records. The keys of %d domains are missing. Those with many names below one registered domain leave room for others", is, z.most, left)
	}
	return nil
}

// leaveRest gives claims what is left. Those that are there already stay first.
func (z *hostedZone) leaveRest(want map[setName]recordSet, unproven []setName, room *fairqueue.Room) {
	free := room.Free()
	if free >= int64(len(unproven)) {
		return
	}
	for _, there := range []bool{true, false} {
		for _, s := range unproven {
			if _, has := z.has[s]; has != there {
				continue
			}
			if free--; free < 0 {
				delete(want, s)
			}
		}
	}
	z.left[z.name] = fmt.Sprintf("the hosted zone is full, so new customers wait until authd has found their records: ask Amazon for room for more than %d records", z.most)
}
