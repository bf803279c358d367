version: v2
lint:
  use:
    - STANDARD
    - COMMENTS
  ignore_only:
    # Node to node only: one frame type serves both directions of a link, and the service has
    # the name of what it is. No foreign client is ever generated from this package.
    RPC_REQUEST_RESPONSE_UNIQUE:
      - anchorhold/peer
    RPC_REQUEST_STANDARD_NAME:
      - anchorhold/peer
    RPC_RESPONSE_STANDARD_NAME:
      - anchorhold/peer
    SERVICE_SUFFIX:
      - anchorhold/peer
breaking:
  use:
    - FILE
  ignore:
    # Versioned by the handshake's protocol version, not by its wire names.
    - anchorhold/peer
