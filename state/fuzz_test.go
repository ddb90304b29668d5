package state

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"authd/zone"
	"authd/zone/dnsdata"
)

// FuzzDecodeBatch checks that every batch that decodes survives a round trip, applies
// deterministically without a panic, and leaves a consistent state.
func FuzzDecodeBatch(f *testing.F) {
	for i, c := range exampleCommands() {
		data, err := EncodeBatch([]Entry{
			{At: startTime, Actor: "a", Reason: "r", Command: c},
			{At: startTime + int64(i), Command: Reschedule{}},
		})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	fx := newFixtureWithEverything(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		entries, err := DecodeBatch(data)
		if err != nil {
			return
		}
		encoded, err := EncodeBatch(entries)
		if err != nil {
			t.Fatalf("EncodeBatch of decoded entries: %v", err)
		}
		decoded, err := DecodeBatch(encoded)
		if err != nil {
			t.Fatalf("DecodeBatch of re-encoded entries: %v", err)
		}
		if reencoded, err := EncodeBatch(decoded); err != nil || !bytes.Equal(reencoded, encoded) {
			t.Fatalf("encoding is not stable: %v", err)
		}
		next, results, _ := fx.st.Apply(99, entries)
		other, otherResults, _ := fx.st.Apply(99, decoded)
		if !reflect.DeepEqual(results, otherResults) || !bytes.Equal(mustSnapshot(t, next), mustSnapshot(t, other)) {
			t.Fatal("applying equal entries produced different results or states")
		}
		checkStateInvariants(t, next)
	})
}

// FuzzReadSnapshot passes arbitrary bytes to the snapshot readers.
func FuzzReadSnapshot(f *testing.F) {
	for _, st := range []State{Empty(), newFixture(f).st} {
		data := mustSnapshot(f, st)
		f.Add(data)
		f.Add(data[:len(data)/2])
		f.Add(append(slices.Clone(data), 0))
	}
	f.Fuzz(func(t *testing.T, data []byte) { checkSnapshotReaders(t, data) })
}

// FuzzSnapshotSections replaces one section of a valid snapshot and recomputes the checksums, so
// that the input reaches the section parsers.
func FuzzSnapshotSections(f *testing.F) {
	data := mustSnapshot(f, newFixtureWithEverything(f).st)
	frames := splitSnapshot(f, data)
	for i, frame := range frames {
		f.Add(uint8(i), frame.body)
	}
	f.Fuzz(func(t *testing.T, index uint8, body []byte) {
		list := append([]snapshotFrame(nil), frames...)
		list[int(index)%len(list)].body = body
		checkSnapshotReaders(t, assembleSnapshot(MinStorageVersion.snapshotHeaderLine(), list))
	})
}

// checkSnapshotReaders checks that ReadUntrustedSnapshot and LoadTrustedSnapshot return either a
// usable state or an error with the zero State.
func checkSnapshotReaders(t *testing.T, data []byte) {
	st, err := ReadUntrustedSnapshot(bytes.NewReader(data))
	loaded, loadErr := LoadTrustedSnapshot(bytes.NewReader(data), Empty())
	if err != nil && st != (State{}) || loadErr != nil && loaded != (State{}) {
		t.Fatal("got a nonzero State together with an error")
	}
	if err == nil {
		exerciseState(t, st)
	}
	if loadErr == nil {
		exerciseState(t, loaded)
	}
}

// exerciseState checks that st survives a snapshot round trip, and queries all of its domains to
// expose panics.
func exerciseState(t *testing.T, st State) {
	written := mustSnapshot(t, st)
	reloaded, err := LoadTrustedSnapshot(bytes.NewReader(written), st)
	if err != nil {
		t.Fatalf("LoadTrustedSnapshot of the rewritten snapshot: %v", err)
	}
	if !bytes.Equal(mustSnapshot(t, reloaded), written) {
		t.Fatal("snapshot changed after a round trip")
	}
	r := zone.NewResponder(st.BuildDNSIndex(), "")
	buffer := make([]byte, 0, 4096)
	for d := range st.Domains(ID{}) {
		_ = fmt.Sprint(d.CustomerRecords())
		for _, s := range st.ServedRRsets(d) {
			r.Reply(buffer, rawQuery(s.Owner, s.Type), false)
		}
		for _, n := range d.Answers.Anchors() {
			for _, typ := range []dnsdata.Type{dnsdata.TypeTXT, dnsdata.TypeA, dnsdata.TypeSOA, dnsdata.TypeNS, dnsdata.TypeANY} {
				r.Reply(buffer, rawQuery(n, typ), false)
				r.Reply(buffer, rawQuery("\x01x"+n, typ), false)
			}
		}
	}
	dueTasks(st, startTime+1000*day)
}

// rawQuery returns a DNS query in wire format. It does not validate owner.
func rawQuery(owner dnsdata.Name, typ dnsdata.Type) []byte {
	b := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, owner...)
	return append(b, byte(typ>>8), byte(typ), 0, 1)
}
