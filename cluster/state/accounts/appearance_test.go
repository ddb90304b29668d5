package accounts

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
)

func TestSetAppearance(t *testing.T) {
	f := newFixture(t)
	want := Appearance{Name: "Acmé", Color: "#1d56c9", Logo: "data:image/png;base64,AAAA"}
	f.MustApply(SetAppearance{Appearance: want})
	if f.accounts.PlatformAppearance() != want || f.MustApply(SetAppearance{Appearance: want}) {
		t.Errorf("Appearance() = %+v, want %+v and no change when it is set again", f.accounts.PlatformAppearance(), want)
	}
	for field, a := range map[string]Appearance{
		"name": {Name: "a\nb"}, "logo": {Logo: string(make([]byte, 5))}, "tagline": {Tagline: string(bytes.Repeat([]byte("x"), maxAppearanceFieldLen+1))},
	} {
		f.MustReject(SetAppearance{Appearance: a}, apply.KindInvalid, field)
	}
	f.MustReject(SetAppearance{Appearance: Appearance{Logo: string(bytes.Repeat([]byte("x"), maxLogoSize+1))}}, apply.KindInvalid, "logo")
	f.checkSnapshotRoundTrip()
}
