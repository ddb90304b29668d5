package platform

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

type settingsReply struct {
	ETag string `header:"ETag" doc:"Version of the settings. Send it in If-Match."`
	Body api.Settings
}

// A settingsHandler serves the cluster-wide settings.
type settingsHandler struct {
	*request.Writer
	*API
}

// Register adds the settings operations to routes.
func (h *settingsHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-settings", Method: http.MethodGet, Path: "/v1/cluster/settings", Tags: []string{"Operations"}, Summary: "Get the cluster's settings",
	}, func(ctx context.Context, _ *struct{}) (*settingsReply, error) {
		st := request.FromContext(ctx).State
		return &settingsReply{request.FormatETag(st.SettingsETag()), request.ViewSettings(st)}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "update-settings", Method: http.MethodPatch, Path: "/v1/cluster/settings", Tags: []string{"Operations"},
		Summary:     "Update the cluster's settings",
		Description: "Omitted fields keep their values. The response schema describes each setting.",
	}, request.Edit(h.Writer, h.patchSettings))
}

// checkNodesReachable returns an error if a name server has a private address that does not answer.
// Nodes may move to such addresses while they are hidden.
func (h *settingsHandler) checkNodesReachable(ctx context.Context) error {
	for s := range request.FromContext(ctx).State.PlatformConfig().NameServers() {
		private := slices.DeleteFunc(slices.Clone(s.Addresses), func(a netip.Addr) bool { return !a.IsPrivate() })
		if len(private) > 0 && len(h.Leader.CheckServerAddresses(ctx, private)) > 0 {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "hidden_primaries", "%s has the private address %s, which resolvers cannot reach; first give it public addresses with authd nameserver set", s.Label, private[0])
		}
	}
	return nil
}

func (h *settingsHandler) patchSettings(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.SettingsChange
}) (*settingsReply, error) {
	settings, err := h.mergeSettings(ctx, &in.Body)
	if err != nil {
		return nil, err
	}
	st := request.FromContext(ctx).State
	var command state.Command = state.SetSettings{Settings: settings}
	pin := in.Body.StorageVersionPinned
	if in.Body.RaiseStorageVersion || pin != nil && *pin != st.StorageVersionPinned() {
		if settings != st.Settings() {
			return nil, request.InvalidField("", "the storage version cannot be changed together with other settings: send a separate request")
		}
		if command, err = h.storageVersionCommand(ctx, &in.Body); err != nil {
			return nil, err
		}
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	return &settingsReply{request.FormatETag(result.ETag), request.ViewSettings(h.Replica.State())}, nil
}

// storageVersionCommand returns the command that raises, pins or unpins the storage version.
func (h *settingsHandler) storageVersionCommand(ctx context.Context, in *api.SettingsChange) (state.SetStorageVersion, error) {
	c := state.SetStorageVersion{Pin: in.StorageVersionPinned}
	if !in.RaiseStorageVersion {
		return c, nil
	}
	if c.Pin != nil && *c.Pin {
		return c, request.InvalidField("raise_storage_version", "the storage version cannot be raised and pinned in one request")
	}
	s := h.StorageVersion(ctx)
	if s.BlockedReason != "" && !(s.Pinned && c.Pin != nil) {
		return c, request.Errorf(http.StatusConflict, api.CodeConflict, "raise_storage_version", "cannot raise the storage version above %d: %s", s.StorageVersion.Number, s.BlockedReason)
	}
	if s.HighestCommon.Number > s.StorageVersion.Number {
		c.StorageVersion = s.HighestCommon
	}
	return c, nil
}

// mergeSettings validates in and returns the current settings with its changes applied.
func (h *settingsHandler) mergeSettings(ctx context.Context, in *api.SettingsChange) (settings state.Settings, err error) {
	settings = request.FromContext(ctx).State.Settings()
	if disabled := in.VerificationDisabled; disabled != nil {
		if *disabled && !settings.VerificationDisabled && !h.CanDisableVerification {
			return settings, request.InvalidField("verification_disabled", "verification cannot be disabled on this cluster; to try authd without it, start a new cluster with authd dev")
		}
		settings.VerificationDisabled = *disabled
	}
	if in.BrandLabel != nil {
		settings.Brand = *in.BrandLabel
	}
	if hidden := in.HiddenPrimaries; hidden != nil {
		if err := h.checkHiddenNodesChange(ctx, settings.HideNodesBehindSecondaries, *hidden); err != nil {
			return settings, err
		}
		settings.HideNodesBehindSecondaries = *hidden
	}
	if host := in.DMARCReportHost; host != nil {
		settings.DMARCReportHost = ""
		if *host != "" {
			if settings.DMARCReportHost, err = request.ParseHost("dmarc_report_host", *host); err != nil {
				return settings, err
			}
		}
	}
	if in.ACMEDirectory != nil {
		settings.ACMEDirectoryURL, err = validateACMEDirectory(*in.ACMEDirectory, settings.VerificationDisabled)
	}
	return settings, err
}

// checkHiddenNodesChange returns an error if hiding or unhiding the nodes would leave resolvers
// without a working name server.
func (h *settingsHandler) checkHiddenNodesChange(ctx context.Context, before, after bool) error {
	switch {
	case before && !after:
		if err := h.checkCanDisableDNSSEC(ctx, "hidden_primaries"); err != nil {
			return err
		}
		return h.checkNodesReachable(ctx)
	case after && !before:
		return h.checkCanHideNodes(ctx, request.FromContext(ctx).State)
	}
	return nil
}

// validateACMEDirectory returns address if it is empty or a valid URL of an ACME directory.
func validateACMEDirectory(address string, isDev bool) (string, error) {
	switch u, err := url.Parse(address); {
	case address == "":
	case isDev:
		return "", request.InvalidField("acme_directory", "authd dev does not support ACME")
	case err != nil || u.Scheme != "https" || u.Host == "":
		return "", request.InvalidField("acme_directory", "invalid ACME directory %s: must be an https URL, such as https://acme-v02.api.letsencrypt.org/directory", request.TruncateInput(address))
	}
	return address, nil
}
