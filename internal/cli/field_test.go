package cli

import (
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// TestErrorsNameFlags gives bad values to each flag and argument of each command. Whenever the API
// blames a field, the error must name something that the user can type, and no field.
func TestErrorsNameFlags(t *testing.T) {
	testenv.MarkSlow(t)
	env := servertest.New(t)
	d := env.AddSigningDomain("send.customer.example", api.ModeDelegated)
	var blamed atomic.Value // the field of the last response
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := httptest.NewRecorder()
		env.Handler.ServeHTTP(reply, r)
		var p api.Problem
		if reply.Code == http.StatusUnprocessableEntity {
			if err := json.Unmarshal(reply.Body.Bytes(), &p); err != nil {
				t.Error(err)
			}
		}
		blamed.Store(p.Field)
		maps.Copy(w.Header(), reply.Header())
		w.WriteHeader(reply.Code)
		w.Write(reply.Body.Bytes())
	}))
	defer server.Close()
	t.Setenv("AUTHD_ADDR", server.URL)
	t.Setenv("AUTHD_TOKEN", env.Tokens["admin"])
	t.Chdir(t.TempDir())

	// good has valid values for arguments and required flags, by command, by noun, or for all.
	good := map[string]string{
		"domain": d.Name, "domain add domain": "new.example", "tenant": d.Tenant,
		"tenant add id": "new", "tenant id": d.Tenant, "pool add pool": "new", "pool": d.Pool,
		"zone add zone": "new.test", "zone": "p-dns.test", "mail address": "a@" + d.Name,
		"record name": "www.p-dns.test", "type": "A", "values": "192.0.2.1",
		"nameserver add name": "ns9", "nameserver name": "ns1", "addresses": "203.0.113.53",
		"node address": "192.0.2.12", "node id": "node-1", "role": "signer", "url": "https://hooks.example/",
	}
	goodValue := func(c *kong.Node, v *kong.Value) string {
		return cmp.Or(good[c.Path()+" "+v.Name], good[c.Parent.Name+" "+v.Name], good[v.Name], sampleValue(t, v))
	}
	fieldPath := regexp.MustCompile(`\w\[\d+\]|\bfield:`)
	parser := NewCommandParser(t.Context())
	numBlamed := 0
	for _, c := range parser.Model.Leaves(true) {
		if findFlag(c, "--addr") == nil {
			continue
		}
		inputs := slices.Clone(c.Positional)
		for _, f := range c.Flags {
			if !f.IsBool() && f.Tag.Group != "api" {
				inputs = append(inputs, f.Value)
			}
		}
		for _, target := range inputs {
			// The last value is too long for any field, and the one before it too large for any number.
			for _, bad := range []string{"? ?", "99999999", strings.Repeat("?", 5000)} {
				args := strings.Fields(c.Path())
				for _, v := range inputs {
					value := bad
					if v != target {
						value = goodValue(c, v)
					}
					if v.Flag == nil {
						args = append(args, value)
					} else if v == target || v.Required || c.Path()+" "+v.Name == "domain add tenant" {
						args = append(args, "--"+v.Name+"="+value)
					}
				}
				blamed.Store("")
				var out strings.Builder
				Run(t.Context(), args, strings.NewReader(""), io.Discard, &out)
				if blamed.Load() == "" {
					continue
				}
				numBlamed++
				text := out.String()
				isNamed := func(v *kong.Value) bool {
					return strings.Contains(text, "--"+v.Name) || strings.Contains(text, "<"+v.Name+">")
				}
				isNamedAsField := func(v *kong.Value) bool {
					return strings.Contains(v.Name, "-") && strings.Contains(text, strings.ReplaceAll(v.Name, "-", "_"))
				}
				if !slices.ContainsFunc(inputs, isNamed) || slices.ContainsFunc(inputs, isNamedAsField) ||
					fieldPath.MatchString(text) {
					t.Errorf("authd %s with a bad %s printed %.400q, want a flag or argument in place of the field %s",
						c.Path(), target.Name, text, blamed.Load())
				}
			}
		}
	}
	if numBlamed < 100 {
		t.Errorf("the API blamed a field %d times, want at least 100", numBlamed)
	}
}
