package servertest

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"authd/api"
)

// A WebhookRequest is a request that a fake webhook receiver got.
type WebhookRequest struct {
	Header http.Header
	Body   []byte
}

// Message decodes the request's body.
func (r WebhookRequest) Message(t *testing.T) (m api.WebhookMessage) {
	t.Helper()
	if err := json.Unmarshal(r.Body, &m); err != nil {
		t.Fatalf("decode webhook message: %v: %s", err, r.Body)
	}
	return m
}

// NewWebhookReceiver starts a webhook receiver on loopback that responds with status. The function
// next returns the request that it received, and fails the test if there is none. A message that
// violates the OpenAPI document fails the test too.
func NewWebhookReceiver(t *testing.T, status int) (url string, next func() WebhookRequest) {
	t.Helper()
	inbox := make(chan WebhookRequest, 1)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if err := sharedValidator().validateWebhookMessage(body); err != nil {
			t.Errorf("webhook message %s violates the OpenAPI document: %v", body, err)
		}
		inbox <- WebhookRequest{r.Header, body}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, "thank you")
	}))
	t.Cleanup(s.Close)
	return s.URL, func() WebhookRequest {
		t.Helper()
		select {
		case r := <-inbox:
			return r
		default:
			t.Fatal("webhook receiver got no request")
			return WebhookRequest{}
		}
	}
}
