package apiserver_test

import (
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
)

// matchesExcerpt reports whether the JSON value got has all members and elements of want. In want,
// "…" stands for any string that is not empty.
func matchesExcerpt(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, _ := got.(map[string]any)
		for name := range want {
			if value, ok := object[name]; !ok || !matchesExcerpt(value, want[name]) {
				return false
			}
		}
		return true
	case []any:
		list, _ := got.([]any)
		for _, element := range want {
			if !slices.ContainsFunc(list, func(v any) bool { return matchesExcerpt(v, element) }) {
				return false
			}
		}
		return true
	}
	text, _ := got.(string)
	return got == want || want == "…" && text != ""
}

// The examples must work. They and the list above them must cover exactly the operations in
// /openapi.json.
func TestApplicationReference(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/application-api.md")
	if err != nil {
		t.Fatal(err)
	}
	findAll := func(pattern string) [][]string {
		return regexp.MustCompile(pattern).FindAllStringSubmatch(string(page), -1)
	}
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	var shown, listed, want []string
	for _, m := range findAll("```http\n" + `(\w+) (\S+)(.*)\n(\d+)((?s).*?)` + "\n```") {
		method, path, body := m[1], m[2], m[3]
		status, excerpt := m[4], m[5]
		if strings.HasSuffix(path, "/verify") {
			env.SetCustomerRecords(env.GetDomainAs("app", "vandelay.example"), "")
		}
		resp := env.DoAs("app", method, path, body)
		var got, fields any
		if excerpt != "" {
			got = servertest.Decode[any](t, resp)
			if err := json.Unmarshal([]byte(excerpt), &fields); err != nil {
				t.Fatal(err)
			}
		}
		if strconv.Itoa(resp.Code) != status || !matchesExcerpt(got, fields) {
			t.Errorf("%s %s = %d %s, want %s%s", method, path, resp.Code, resp.Body, status, excerpt)
		}
		env.RunKeyJobs()
		if resp.Code < 400 {
			pattern, _ := env.Handler.Routes().Match(servertest.NewRequest(method, path, ""))
			shown = append(shown, pattern)
		}
	}
	for _, m := range findAll(`(?m)^([A-Z]+) {2,}(/v1/\S+)`) {
		listed = append(listed, m[1]+" "+m[2])
	}
	for path, methods := range servertest.Decode[openAPIDoc](t, env.Do("GET", "/openapi.json", "")).Paths {
		for method := range methods {
			want = append(want, strings.ToUpper(method)+" "+path)
		}
	}
	slices.Sort(want)
	for name, got := range map[string][]string{"examples": shown, "list": listed} {
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("operations in the %s = %q, want %q", name, got, want)
		}
	}
}
