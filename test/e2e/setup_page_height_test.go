//go:build integration

package e2e

import (
	"testing"

	"authd/api"
)

// testSetupPageIsShort opens the setup page of a new customer on a phone, in every language. The
// first record must be on the first screen, and the whole page must fit on a few screens. On
// a desktop, no name or value may wrap.
func (env *browserEnv) testSetupPageIsShort(t *testing.T) {
	const (
		screenWidth  = 390
		screenHeight = 664 // of a 390 by 844 phone, without the browser's toolbars
		maxHeight    = 2000
	)
	d, err := env.admin.AddDomain(t.Context(),
		api.NewDomain{Tenant: "initech", FromAddress: "phone.example", Mode: api.ModeCNAME})
	if err != nil {
		t.Fatal(err)
	}
	fiveRecords, err := env.admin.AddSetupLink(t.Context(), d.ID, api.AddSetupLinkRequest{})
	if err != nil {
		t.Fatal(err)
	}
	p := env.browser.newPage(t, env.pagesURL(1))
	p.setViewport(screenWidth, false)
	for name, link := range map[string]string{
		"CNAME records": "/s/" + string(fiveRecords.Secret),
		"one click":     env.newSetupLinkPath(t, api.AddSetupLinkRequest{}),
	} {
		for _, tag := range setupPageLanguages {
			p.navigate(link + "?language=" + tag)
			height := evalJS[float64](p, `document.documentElement.getBoundingClientRect().height`)
			if height > maxHeight {
				t.Errorf("%s, %s: page is %.0f px high, want at most %d", name, tag, height, maxHeight)
			}
			// A collapsed or hidden element is at 0.
			top := evalJS[float64](p, `document.querySelector(".records tbody tr").getBoundingClientRect().top`)
			if top <= 0 || top >= screenHeight {
				t.Errorf("%s, %s: first record starts at %.0f px, want it within the first %d",
					name, tag, top, screenHeight)
			}
			t.Logf("%s, %s: page is %.0f px high, first record starts at %.0f px", name, tag, height, top)
		}
	}
	p.setViewport(1280, false)
	for _, tag := range setupPageLanguages {
		p.navigate("/s/" + string(fiveRecords.Secret) + "?language=" + tag)
		// A line is 1.5 times as high as its font.
		const wrappedJS = `[...document.querySelectorAll(".records .value code")].filter(c =>
			c.offsetHeight > 2.5 * parseFloat(getComputedStyle(c).fontSize)).map(c => c.textContent).join(" ")`
		if wrapped := evalJS[string](p, wrappedJS); wrapped != "" {
			t.Errorf("%s: on a desktop, the page wraps %s", tag, wrapped)
		}
	}
	p.checkDefects()
}
