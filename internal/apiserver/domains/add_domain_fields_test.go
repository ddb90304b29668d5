package domains_test

import (
	"crypto/x509"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"authd/api"
)

// A request for an existing domain may specify additional fields. Each of them must either take
// effect or be rejected by name.
func TestAddExistingDomainNeverSilentlyIgnoresField(t *testing.T) {
	h := newFixture(t)
	der, err := x509.MarshalPKCS8PrivateKey(generateRSAKey(t, 2048))
	key := encodePEM(t, "PRIVATE KEY", der, err)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"customer.example"}`)
	values := map[string]string{
		"pool": `"ed"`, "dmarc_policy": `"v=DMARC1; p=reject"`,
		"cname_labels": `{"bounce":"other"}`, "mode": `"delegated"`,
		"existing_keys": `[{"private_key":` + fmt.Sprintf("%q", key) + `}]`, "signing_scope": `"customer.example"`,
	}
	skipped := map[string]string{
		// Other tests cover these fields.
		"tenant": "", "from": "", "domain": "", "allow_apex_delegation": "a permission", "cname_targets": "requires unused target names",
	}
	for f := range reflect.TypeFor[api.NewDomain]().Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		value := values[name]
		if _, ok := skipped[name]; ok {
			continue
		}
		if value == "" {
			t.Errorf("no test value for field %s; add one to values", name)
			continue
		}
		a := h.Do("POST", "/v1/domains", `{"tenant":"acme","from":"customer.example","`+name+`":`+value+`}`)
		switch {
		case a.Code >= 400 && strings.HasPrefix(a.Problem.Field, name):
		case a.Code == http.StatusCreated && name == "mode":
		default:
			t.Errorf("POST with field %s = %d %s, want it applied or rejected", name, a.Code, a.Body)
		}
	}
}
