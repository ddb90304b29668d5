package mail

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestSESExampleFollowsRealFeed runs examples/ses against real nodes. The example's own tests have
// a stricter SES, and the cases that take days.
func TestSESExampleFollowsRealFeed(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	l.Run("go", "-C", "../../../examples", "build", "-buildvcs=false", "-o", l.Dir, "./ses")
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	c.AddPoolsAndTenant("default")
	c.AddDomain(testbed.DelegatedDomain, "delegated")
	c.AddDomain(testbed.CNAMEDomain, "cname")
	var token struct{ Secret string }
	request := map[string]any{"role": "signer", "enforces_from": true}
	c.Request(1, "POST", "/v1/tokens?wait=propagated", request, &token)

	var mu sync.Mutex // guards signs
	signs := map[string]bool{}
	ses := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		var in struct {
			EmailIdentity         string
			DkimSigningAttributes struct{ DomainSigningPrivateKey []byte }
			SigningEnabled        bool
		}
		_ = json.NewDecoder(r.Body).Decode(&in) // GET has no body
		name, resource, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v2/email/identities/"), "/")
		switch _, exists := signs[name]; {
		case in.EmailIdentity != "":
			_, err := x509.ParsePKCS8PrivateKey(in.DkimSigningAttributes.DomainSigningPrivateKey)
			signs[in.EmailIdentity] = err == nil
		case resource == "dkim":
			signs[name] = in.SigningEnabled
		case name != "" && !exists:
			http.Error(w, `{"code": "NotFoundException"}`, http.StatusNotFound)
			return
		}
		const format = `{"Tags": [{"Key": "authd-signer", "Value": "ses"}], "DkimAttributes": {"SigningEnabled": %t}}`
		fmt.Fprintf(w, format, signs[name])
	}))
	defer ses.Close()
	cmd := exec.Command("./ses")
	cmd.Dir = l.Dir
	cmd.Env = []string{
		"HOME=" + l.Dir, "AUTHD_ADDR=" + c.APIURL(1), "AUTHD_TOKEN=" + token.Secret, "SSL_CERT_FILE=" + c.CAFile(),
		"AWS_ENDPOINT_URL=" + ses.URL, "AWS_REGION=eu-central-1", "AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b",
	}
	l.Start("ses", cmd)
	waitForSigning := func(want bool) {
		t.Helper()
		l.Eventually(testbed.Timeout, "SES to follow", func() error {
			mu.Lock()
			defer mu.Unlock()
			if len(signs) != 2 || signs[testbed.DelegatedDomain] != want || signs[testbed.CNAMEDomain] != want {
				return fmt.Errorf("signing = %v, want %t for two domains", signs, want)
			}
			return nil
		})
	}
	waitForSigning(true)
	var status api.Status
	c.Request(1, "GET", "/v1/status", nil, &status)
	if len(status.Signers) != 1 || status.Signers[0].State != api.SignerCurrent {
		t.Errorf("signers = %+v, want one that follows the feed, so that its silence would page", status.Signers)
	}
	c.Request(1, "PATCH", "/v1/tenants/acme", map[string]any{"suspended": true}, nil)
	waitForSigning(false)
}
