package dig

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/testnet"
)

// openGuide starts a demo, and returns the transcript of a guide for it.
func openGuide(t *testing.T, file, title string) (*demo, *guidetest.Transcript) {
	t.Helper()
	tools := filepath.Dir(testnet.RequirePrograms(t, "dig", "curl")[0])
	c := startDemo(t)
	ports := strings.NewReplacer(":8301", fmt.Sprint(":", c.apiPort),
		"-p 5301", fmt.Sprint("-p ", c.dnsPort), "-p 5310", fmt.Sprint("-p ", c.dnsPort+providerPortOffset))
	terminal := guidetest.Terminal{Dir: c.Dir, Tools: tools, Ports: ports}
	return c, terminal.Open(t, "../../docs/how-to/"+file, title)
}

func TestRotationGuide(t *testing.T) {
	c, guide := openGuide(t, "rotate.md", "Rotate keys")
	guide.Run("admin.header")
	guide.Run("/rotate")
	guide.Await("/v1/domains/")
	guide.Run("dig")
	guide.Run(`"tenant"`)
	guide.Await("/v1/rotations")
	guide.Run("rotation_days")
	guide.Run("rotation_due")
	c.WaitForStandby("globex.example")
	guide.Run("/emergency")
	guide.Await("dig")
}

func TestRemovalGuide(t *testing.T) {
	c, guide := openGuide(t, "remove-customer.md", "Suspend or remove a customer")
	d := c.GetDomain(1, "globex.example")
	inTransit := []message{c.sign(1, d)}
	guide.Run(`"suspended": true`)
	guide.Run("DELETE $AUTHD_ADDR/v1/domains/")
	c.checkVerifies([]int{1}, inTransit)

	c.Request(1, "POST", "/v1/domains/"+d.ID+"/purge?reason=test", nil, nil) // instead of waiting for weeks
	guide.Run("DELETE $AUTHD_ADDR/v1/tenants/")
	r, err := c.TryRequest(1, "POST", "/v1/tenants", api.AddTenantRequest{ID: d.Tenant})
	if err != nil {
		t.Fatal(err)
	}
	if r.Status != http.StatusConflict {
		t.Errorf("adding the deleted tenant again: status %d, want 409\n%s", r.Status, r.Body)
	}
}
