package servertest

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"authd/api"
)

// Received is a message as a receiver got it.
type WebhookRequest struct {
	Header http.Header
	Body   []byte
}

// Message is what the body says.
func (r WebhookRequest) Message(t *testing.T) (m api.WebhookMessage) {
	t.Helper()
	if err := json.Unmarshal(r.Body, &m); err != nil {
		t.Fatalf("%v in %s", err, r.Body)
	}
	return m
}

// Receiver is a webhook's receiver on loopback, which answers with a status.
func NewWebhookReceiver(t *testing.T, status int) (url string, next func() WebhookRequest) {
	t.Helper()
	inbox := make(chan WebhookRequest, 1)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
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
			t.Fatal("nothing arrived")
			return WebhookRequest{}
		}
	}
}
