package accounts

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
)

func TestThePlatformsAppearance(t *testing.T) {
	w := newWorld(t)
	own := Appearance{Name: "Acmé", Color: "#1d56c9", Logo: "data:image/png;base64,AAAA"}
	w.MustApply(SetAppearance{Appearance: own})
	if w.a.Appearance() != own || w.MustApply(SetAppearance{Appearance: own}) {
		t.Errorf("%+v", w.a.Appearance())
	}
	for field, a := range map[string]Appearance{
		"name": {Name: "a\nb"}, "logo": {Logo: string(make([]byte, 5))}, "lead": {Tagline: string(bytes.Repeat([]byte("x"), maxText+1))},
	} {
		w.MustReject(SetAppearance{Appearance: a}, apply.KindInvalid, field)
	}
	w.MustReject(SetAppearance{Appearance: Appearance{Logo: string(bytes.Repeat([]byte("x"), maxLogo+1))}}, apply.KindInvalid, "logo")
	w.MustApply(SetAppearance{Appearance: own, Tenant: "acme"})
	if acme, _ := w.a.Tenant("acme"); acme.Appearance != own {
		t.Errorf("%+v", acme.Appearance)
	}
	w.MustReject(SetAppearance{Appearance: own, Tenant: "nobody"}, apply.KindNotFound, "tenant")
	w.MustReject(PatchTenant{ID: "acme", FrameAncestors: new("https://a.example; script-src *")}, apply.KindInvalid, "frames")
	w.MustApply(PatchTenant{ID: "acme", FrameAncestors: new("https://a.example https://b.example")})
	w.check()
}
