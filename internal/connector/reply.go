package connector

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"authd/api"
)

// readReply reads a vendor's JSON into out, unless out is nil. Its errors are as vendor has them.
func readReply(name string, reply *http.Response, out any) error {
	defer reply.Body.Close()
	const most = 1 << 20 // bytes of a reply
	text, err := io.ReadAll(io.LimitReader(reply.Body, most))
	var why struct {
		Message string `json:"message"`
	}
	explained := json.Unmarshal(text, &why) == nil
	switch code := reply.StatusCode; {
	case err != nil || code < 300 && out == nil:
		return err
	case code < 300:
		return json.Unmarshal(text, out)
	case code == http.StatusNotFound:
		return errUnknown
	case code == http.StatusUnauthorized:
		return &accountError{api.AccountKeyRejected, strings.TrimSpace(reply.Status + " " + why.Message)}
	case code == http.StatusTooManyRequests:
		return fmt.Errorf("%w: %s %s", errBusy, reply.Status, why.Message)
	case code >= 500 || !explained:
		return fmt.Errorf("asking %s: %s %s", name, reply.Status, why.Message)
	}
	return fmt.Errorf("%w: %s", errRefused, why.Message)
}
