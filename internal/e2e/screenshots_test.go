package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"authd/api"
)

var screenshotsFlag = flag.Bool("screenshots", false, "regenerate the screenshots in docs/pictures")

// screenshotDir holds the screenshots for the README and the documentation.
const screenshotDir = "../../docs/pictures"

// screenshotFontConfig is a fontconfig file that makes screenshots independent of the machine's
// default fonts.
const screenshotFontConfig = `<?xml version="1.0"?>
<fontconfig>
  <include>/etc/fonts/fonts.conf</include>
  <match target="pattern"><edit name="family" mode="prepend_first" binding="strong"><string>Inter</string></edit></match>
  <match target="pattern"><test name="family" compare="contains"><string>mono</string></test><edit name="family" mode="prepend_first" binding="strong"><string>JetBrains Mono</string></edit></match>
</fontconfig>
`

// TestScreenshots captures the pages of a cluster that has aged half a year. All nodes read their
// clock offset from one file.
func TestScreenshots(t *testing.T) {
	if !*screenshotsFlag {
		t.Skip("writes files; run make screenshots")
	}
	dir := t.TempDir()
	clock := &labClock{offsetFile: filepath.Join(dir, "clock")}
	clock.advance(t, nil, 0)
	t.Setenv("AUTHD_LAB_CLOCK", clock.offsetFile)
	t.Setenv("GOFLAGS", "-buildvcs=false -tags=lab")
	conf := filepath.Join(dir, "fonts.conf")
	if err := os.WriteFile(conf, []byte(screenshotFontConfig), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &browserEnv{browser: startChromium(t, chromedp.Env("FONTCONFIG_FILE="+conf)), devCluster: startDevCluster(t)}
	s.admin = s.newAPIClient(s.adminToken())
	s.removeExampleProblems(t)
	s.importDemoCustomers(t)
	s.setDemoBrand(t)
	s.captureSetupPages(t)
	// Node certificates are valid for 90 days, and a node renews its own when it starts.
	for _, days := range []int{70, 84, 96, 130, 168, 174, 176} {
		if days == 176 {
			s.waitForStandbyKeys(t) // a planned rotation uses only standby keys that are a day old
		}
		clock.advance(t, s, time.Duration(days)*24*time.Hour-clock.offset)
		if days == 70 || days == 130 {
			s.replaceAllNodeProcesses()
		}
	}
	s.captureConsolePages(t, clock)
}

// setDemoBrand gives the platform the name that the documentation uses.
func (s *browserEnv) setDemoBrand(t *testing.T) {
	a := api.AppearanceChange{Name: new("Acme"), HelpContact: new("help@acme.example")}
	if _, err := s.admin.UpdateAppearance(t.Context(), a); err != nil {
		t.Fatal(err)
	}
}

// replaceAllNodeProcesses replaces the process of each node with a new one.
func (s *browserEnv) replaceAllNodeProcesses() {
	for i := 1; i <= numDevNodes; i++ {
		s.stopNode(i)
		s.startNode(i)
	}
}

// captureSetupPages captures the setup page while it waits for records, with a misplaced record,
// and when setup is complete.
func (s *browserEnv) captureSetupPages(t *testing.T) {
	d, err := s.admin.GetDomain(t.Context(), demoDomain)
	if err != nil {
		t.Fatal(err)
	}
	p := s.browser.newPage(t, s.pagesURL(1))
	link := s.newSetupLinkPath(t, api.AddSetupLinkRequest{})
	p.navigate(link)
	p.waitForText("Set it up at Example DNS", "Last check")
	p.navigate(link)
	p.saveScreenshot("setup-waiting", 1280)
	s.postToPanel(t, "add", d.Records[0].Type, "send", d.Records[0].Value)
	s.postToPanel(t, "add", d.Records[1].Type, demoDomain, d.Records[1].Value)
	p.waitForText("Wrong name")
	p.navigate(link)
	p.waitForText("Still to do")
	p.saveScreenshot("setup-mistake", 1280)
	s.postToPanel(t, "all")
	p.waitForText("All set")
	p.saveScreenshot("setup-done", 1280)
}

// captureConsolePages captures the console's pages for a domain, a running bulk rotation, and the
// overview with open issues.
func (s *browserEnv) captureConsolePages(t *testing.T, clock *labClock) {
	p := s.signIn(t, 1, s.adminToken())
	for _, server := range []string{"mta-fra-1", "mta-fra-2"} {
		created, err := s.admin.AddToken(t.Context(), api.AddTokenRequest{Scope: "signer", Note: server, Tenant: "initech"})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.newAPIClient(string(created.Secret)).GetSigningKeys(t.Context(), demoDomain); err != nil {
			t.Fatal(err)
		}
	}
	p.navigate("/domains/" + demoDomain)
	p.waitForText(demoDomain, "Signing now", "mta-fra-2")
	p.saveScreenshot("console-domain", 1280)

	r, err := s.admin.StartRotation(t.Context(), api.StartRotationRequest{
		Scope: api.RotationScope{Pool: "default"}, CanaryPercentages: []int{1, 10, 60, 100}, PauseBetweenStages: "1h", Reason: "Mail server mta-ams-2 was sold",
	})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		time.Sleep(2 * time.Second)                  // let the stage finish
		clock.advance(t, s, time.Hour+5*time.Minute) // skip the pause between stages
	}
	time.Sleep(2 * time.Second)
	p.navigate("/rotations/" + r.ID)
	p.waitForText("have a new key")
	p.saveScreenshot("console-rotation", 1280)

	d, err := s.admin.GetDomain(t.Context(), demoDomain)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range d.Records {
		s.postToPanel(t, "delete", r.Type, "send", r.Value)
	}
	if err := syscall.Kill(s.nodePID(3), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	s.waitFor("two issues on the overview page", func() error {
		if _, err := s.admin.VerifyDomain(t.Context(), demoDomain); err != nil {
			return err
		}
		p.navigate("/")
		if text := p.visibleText(); !strings.Contains(text, "1 domain and 1 other issue need attention") {
			return errors.New(text)
		}
		return nil
	})
	p.saveScreenshot("console-overview", 1280)
}

// A labClock controls how far the clocks of lab-built nodes are ahead of real time.
type labClock struct {
	offsetFile string
	offset     time.Duration
}

// advance moves the clock forward by d. If s is not nil, it waits until the cluster has noticed.
func (clock *labClock) advance(t *testing.T, s *browserEnv, d time.Duration) {
	t.Helper()
	clock.offset += d
	if err := os.WriteFile(clock.offsetFile, []byte(strconv.Itoa(int(clock.offset.Seconds()))), 0o600); err != nil {
		t.Fatal(err)
	}
	if s == nil {
		return
	}
	s.waitFor("the cluster's clock to advance", func() error {
		if err := s.admin.RevokeSetupLinks(t.Context(), "send.shop-0.example"); err != nil {
			// Make a write, because the cluster's time is that of its last change.
			return err
		}
		timeline, err := s.admin.GetDomainTimeline(t.Context(), demoDomain)
		if err == nil && timeline.GeneratedAt.Before(time.Now().Add(clock.offset-time.Hour)) {
			err = fmt.Errorf("the cluster's time is %s", timeline.GeneratedAt)
		}
		return err
	})
}

// waitForStandbyKeys waits until every domain has a confirmed standby key. After a jump of the
// clock, many domains need one at once.
func (s *browserEnv) waitForStandbyKeys(t *testing.T) {
	t.Helper()
	s.waitFor("standby keys", func() error {
		for d, err := range s.admin.ListDomains(t.Context(), api.DomainFilter{}) {
			if err != nil {
				return err
			}
			if !slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyStandby && k.CanActivateAt != nil }) {
				return fmt.Errorf("%s has no confirmed standby key", d.Domain)
			}
		}
		return nil
	})
}

// removeExampleProblems aborts the rotations and removes the domains with which authd dev
// demonstrates each state, so that the screenshots show a healthy platform.
func (s *browserEnv) removeExampleProblems(t *testing.T) {
	t.Helper()
	for r, err := range s.admin.ListRotations(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.admin.AbortRotation(t.Context(), r.ID); err != nil {
			t.Fatal(err)
		}
	}
	for d, err := range s.admin.ListDomains(t.Context(), api.DomainFilter{}) {
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(d.Domain, "send.") || d.Domain == "globex.example" {
			continue
		}
		if err := s.admin.DeleteDomainNow(t.Context(), d.ID, "not for pictures"); err != nil {
			t.Fatal(err)
		}
	}
}

// importDemoCustomers imports 400 tenants with one delegated domain each.
func (s *browserEnv) importDemoCustomers(t *testing.T) {
	t.Helper()
	var req api.ImportRequest
	for i := range 400 {
		req.Items = append(req.Items, api.ImportItem{NewDomain: api.NewDomain{Tenant: "shop-" + strconv.Itoa(i), Domain: fmt.Sprintf("send.shop-%d.example", i), Mode: api.ModeDelegated}})
	}
	if _, err := s.admin.ImportDomains(t.Context(), req); err != nil {
		t.Fatal(err)
	}
}

// saveScreenshot saves the top of the page, at the given width, as name.webp in [screenshotDir].
func (p *browserPage) saveScreenshot(name string, width int64) {
	p.Helper()
	p.setViewport(width, false)
	const maxHeight = 1100 // keeps the README short
	height := min(maxHeight, evalJS[float64](p, `document.documentElement.scrollHeight`))
	beyondViewport, quality := true, int64(80)
	shot := runBrowserAction(p, func(ctx context.Context, t *chromedp.Target) ([]byte, error) {
		r, err := cdp.Call(ctx, t, page.CaptureScreenshot, page.CaptureScreenshotParams{
			Format: page.CaptureScreenshotFormatWebp, Quality: &quality, CaptureBeyondViewport: &beyondViewport,
			Clip: &page.Viewport{Width: float64(width), Height: height, Scale: 1.5},
		})
		return r.Data, err
	})
	if err := os.WriteFile(filepath.Join(screenshotDir, name+".webp"), shot, 0o644); err != nil {
		p.Fatal(err)
	}
	p.Logf("%s: %d kB", name, len(shot)/1000)
}
