package connector

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"authd/api"
)

// decodeReply decodes a vendor's JSON reply into out, unless out is nil. It maps HTTP errors to the
// errors that [vendor] documents.
func decodeReply(vendorName string, reply *http.Response, out any) error {
	defer reply.Body.Close()
	const maxReplyBytes = 1 << 20
	text, err := io.ReadAll(io.LimitReader(reply.Body, maxReplyBytes))
	var errBody struct {
		Message string `json:"message"`
	}
	isJSON := json.Unmarshal(text, &errBody) == nil
	switch code := reply.StatusCode; {
	case err != nil || code < 300 && out == nil:
		return err
	case code < 300:
		return json.Unmarshal(text, out)
	case code == http.StatusNotFound:
		return errDomainNotFound
	case code == http.StatusUnauthorized:
		return &accountError{api.AccountAccessKeyRejected, strings.TrimSpace(reply.Status + " " + errBody.Message)}
	case code == http.StatusTooManyRequests:
		return fmt.Errorf("%w: %s %s", errRateLimited, reply.Status, errBody.Message)
	case code >= 500 || !isJSON:
		return fmt.Errorf("calling %s: %s %s", vendorName, reply.Status, errBody.Message)
	}
	return fmt.Errorf("%w: %s", errVendorRejected, errBody.Message)
}
