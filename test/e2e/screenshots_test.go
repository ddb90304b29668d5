//go:build integration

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

// TestScreenshots captures the pages of a demo cluster.
func TestScreenshots(t *testing.T) {
	if !*screenshotsFlag {
		t.Skip("writes files; run make screenshots")
	}
	dir := t.TempDir()
	conf := filepath.Join(dir, "fonts.conf")
	if err := os.WriteFile(conf, []byte(screenshotFontConfig), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &browserEnv{browser: startChromium(t, chromedp.Env("FONTCONFIG_FILE="+conf)), devCluster: startDevCluster(t)}
	s.admin = s.newAPIClient(s.Token)
	s.removeExampleProblems(t)
	s.importDemoCustomers(t)
	s.setDemoBrand(t)
	s.captureSetupPages(t)
	s.captureConsolePages(t)
}

// setDemoBrand gives the platform the name that docs/concepts.md uses.
func (s *browserEnv) setDemoBrand(t *testing.T) {
	a := api.SettingsChange{Name: new("Mailer"), HelpContact: new("help@mailer.example")}
	if _, err := s.admin.UpdateSettings(t.Context(), a); err != nil {
		t.Fatal(err)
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
	p.waitForText("Set it up at Example DNS")
	p.navigate(link)
	p.saveScreenshot("setup-waiting", 1280)
	s.postToPanel(t, "add", d.Records[0].Type, "send", d.Records[0].Value)
	s.postToPanel(t, "add", d.Records[1].Type, demoDomain, d.Records[1].Value)
	p.waitForText("Wrong name")
	s.waitForStandby(t)
	p.navigate(link)
	p.waitForText("Still to do")
	p.saveScreenshot("setup-mistake", 1280)
	s.postToPanel(t, "all")
	p.waitForText("All set")
	p.saveScreenshot("setup-done", 1280)
}

// waitForStandby waits until the demo's domain has all its keys, so that no page shows a passing state.
func (s *browserEnv) waitForStandby(t *testing.T) {
	s.waitFor("a standby key", func() error {
		d, err := s.admin.GetDomain(t.Context(), demoDomain)
		isStandby := func(k api.Key) bool { return k.Stage == api.KeyStandby }
		if err == nil && (!d.CanSend || !slices.ContainsFunc(d.Keys, isStandby)) {
			err = errors.New("a key is missing")
		}
		return err
	})
}

// captureConsolePages captures the console's pages for a domain, a running bulk rotation, and the
// overview with open issues.
func (s *browserEnv) captureConsolePages(t *testing.T) {
	p := s.signIn(t, 1, s.Token)
	if _, err := s.admin.RotateKey(t.Context(), demoDomain); err != nil {
		t.Fatal(err)
	}
	s.waitForStandby(t)
	p.navigate("/domains/" + demoDomain)
	p.waitForText(demoDomain, "Mail can be sent")
	p.saveScreenshot("console-domain", 1280)

	r, err := s.admin.StartRotation(t.Context(), api.StartRotationRequest{
		Selection: api.Selection{Pool: "default"}, Reason: "Mail server mta-ams-2 was sold",
	})
	if err != nil {
		t.Fatal(err)
	}
	p.navigate("/rotations/" + r.ID)
	p.waitForText("mta-ams-2")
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

// removeExampleProblems removes the domains with which authd dev demonstrates each state, so that
// the screenshots show a healthy platform.
func (s *browserEnv) removeExampleProblems(t *testing.T) {
	t.Helper()
	for d, err := range s.admin.ListDomains(t.Context(), api.DomainFilter{AllTenants: true}) {
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(d.Name, "send.") || d.Name == "globex.example" {
			continue
		}
		if err := s.admin.PurgeDomain(t.Context(), d.ID, "not for pictures"); err != nil {
			t.Fatal(err)
		}
	}
}

// importDemoCustomers imports 40 tenants with one delegated domain each.
func (s *browserEnv) importDemoCustomers(t *testing.T) {
	t.Helper()
	var req api.ImportRequest
	for i := range 40 {
		req.Items = append(req.Items, api.ImportItem{
			Tenant: "shop-" + strconv.Itoa(i),
			Domain: fmt.Sprintf("send.shop-%d.example", i),
			Mode:   api.ModeDelegated,
		})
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
