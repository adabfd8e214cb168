package org.apache.mesos.scheduler;

/** Stands in for the generated class of Mesos 1.11. */
public class Protos {
  /** Constraints for one role that no agent satisfies: the attribute "none" must exist. */
  public static class OfferConstraints {
    private final String role;

    public OfferConstraints(String role) {
      this.role = role;
    }

    public byte[] toByteArray() {
      String constraint = field(1, field(2, "none")) + field(2, field(1, ""));
      String entry = field(1, role) + field(2, field(1, field(1, constraint)));
      return field(1, entry).getBytes();
    }

    private static String field(int number, String content) {
      return "" + (char) (number << 3 | 2) + (char) content.length() + content;
    }
  }
}
