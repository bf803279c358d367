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
  except:
    # The recorded releases have no language options. Ours spell out the names that the generators choose
    # without them, which the test `docs::schema` checks.
    - FILE_SAME_CSHARP_NAMESPACE
    - FILE_SAME_GO_PACKAGE
    - FILE_SAME_JAVA_OUTER_CLASSNAME
    - FILE_SAME_JAVA_PACKAGE
    - FILE_SAME_SWIFT_PREFIX
  ignore:
    # Versioned by the handshake's protocol version, not by its wire names.
    - anchorhold/peer
