package tokens

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"net/http"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// milterToken returns the token of the milter on this node's machine. If there is none and add is
// set, it adds template as that token. The secret is derived from the root secret, so no disk has
// to store it, and a node with the KEK can repeat it without a leader.
func (h *API) milterToken(ctx context.Context, template accounts.AccessToken, add bool) (api.CreatedToken, error) {
	req := request.FromContext(ctx)
	if !req.Caller.IsLocalRoot() {
		return api.CreatedToken{}, request.Errorf(http.StatusForbidden, api.CodeForbidden, "local_milter",
			"only root on a node can get its milter's token")
	}
	template.Note = accounts.MilterNotePrefix + h.NodeID
	for t := range req.State.Accounts().Tokens() {
		if t.Note != template.Note {
			continue
		}
		if secret, err := h.deriveSecret(t.ID); err == nil && sha256.Sum256([]byte(secret)) == t.Hash {
			return api.CreatedToken{Secret: api.SecretString(secret), Details: viewToken(t)}, nil
		}
	}
	if !add {
		return api.CreatedToken{}, request.NotFound("local_milter",
			"the milter has no token. Once it is safe, run: authd node add-milter-token")
	}
	template.ID = req.NewObjectID()
	secret, err := h.deriveSecret(template.ID)
	if err != nil {
		return api.CreatedToken{}, err
	}
	template.Hash = sha256.Sum256([]byte(secret))
	if _, err := h.Write(ctx, request.WaitParam{}, "", accounts.AddAccessToken{Token: template}); err != nil {
		return api.CreatedToken{}, err
	}
	return api.CreatedToken{Secret: api.SecretString(secret), Details: viewToken(&template)}, nil
}

func (h *API) deriveSecret(tokenID string) (string, error) {
	key, err := h.DerivedKey("milter token " + tokenID)
	if err != nil {
		return "", request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
			"this node cannot derive the milter's token: %v", err).WithHeader("Retry-After", "1")
	}
	return secretPrefix + base64.RawURLEncoding.EncodeToString(key[:]), nil
}
