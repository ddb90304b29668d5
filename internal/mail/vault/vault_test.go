package vault

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"testing"
	"uuid"

	"authd/api"
)

func TestWriteReplyWritesEnvelope(t *testing.T) {
	w := httptest.NewRecorder()
	WriteReply(w, map[string]string{"domain": "ID.example"})
	var got api.VaultReply[any]
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
		t.Fatalf("decode response: %v: %s", err, w.Body)
	}
	want := api.VaultReply[any]{RequestID: uuid.New().String(), Data: map[string]any{"domain": "ID.example"}}
	if len(got.RequestID) != len(want.RequestID) || got.RequestID == want.RequestID {
		t.Errorf("request IDs = %q and %q, want different IDs of the same length", got.RequestID, want.RequestID)
	}
	got.RequestID = want.RequestID
	if !reflect.DeepEqual(got, want) {
		t.Errorf("WriteReply wrote %+v, want %+v", got, want)
	}
}

func TestVaultErrorsAreNeverNull(t *testing.T) {
	for want, errs := range map[string][]string{"{\"errors\":[]}\n": nil, "{\"errors\":[\"no\"]}\n": {"no"}} {
		w := httptest.NewRecorder()
		WriteErrors(w, http.StatusNotFound, errs...)
		if w.Code != http.StatusNotFound || w.Body.String() != want {
			t.Errorf("WriteErrors wrote %d %s, want 404 %s", w.Code, w.Body, want)
		}
	}
}
