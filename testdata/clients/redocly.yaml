extends: [recommended]
rules:
  info-license: off # authd has no license yet; see LICENSE
