package servertest

import (
	"strings"
	"testing"
)

func TestValidatorRejectsUndocumentedResponses(t *testing.T) {
	const (
		plain, problem = "application/json", "application/problem+json"
		notFound       = `{"type":"about:blank","title":"Not Found","status":404,"code":"not_found","detail":"x"}`
	)
	for _, tt := range []struct {
		request           string
		status            int
		contentType, body string
		isValid           bool
	}{
		{"GET /v1/pools", 200, plain, `{"items":[]}`, true},
		{"GET /v1/pools", 200, plain, `{"items":null}`, false},
		{"GET /v1/pools", 200, plain, `{"items":[{}]}`, false},
		{"GET /v1/pools", 200, plain, `{"items":[],"other":1}`, false},
		{"GET /v1/pools", 200, plain, `{"items":[]`, false},
		{"GET /v1/pools", 200, "text/plain", `{"items":[]}`, false},
		{"GET /v1/pools", 201, plain, `{"items":[]}`, false},
		{"GET /v1/pools", 201, problem, notFound, false},
		{"GET /v1/tenants/a", 200, plain, `{"items":[]}`, false}, // valid above, for another schema
		{"GET /v1/tenants/a", 404, problem, notFound, true},
		{"GET /v1/tenants/a", 500, problem, `{}`, false},
		{"DELETE /v1/tenants/a", 204, "", "", true},
		{"DELETE /v1/tenants/a", 204, plain, `{}`, false},
		{"GET /v1/dkim/a.example", 429, plain, `{"errors":["x"]}`, true},
		{"GET /v1/dkim/a.example", 429, problem, notFound, false},
		{"GET /v1/other", 404, problem, notFound, true},
		{"GET /v1/other", 404, problem, `{}`, false},
		{"GET /v1/other", 200, plain, `{}`, false},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		r := NewRequest(method, path, "")
		err := sharedValidator().validateResponse(r, tt.status, tt.contentType, []byte(tt.body))
		if (err == nil) != tt.isValid {
			t.Errorf("%s = %d %s %s: error = %v, want valid = %t",
				tt.request, tt.status, tt.contentType, tt.body, err, tt.isValid)
		}
	}
}
