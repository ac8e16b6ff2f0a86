export * as apps from "kubernetes-models/apps/v1";
export * as networking from "kubernetes-models/networking.k8s.io/v1";
export * as policy from "kubernetes-models/policy/v1";
export * as core from "kubernetes-models/v1";
